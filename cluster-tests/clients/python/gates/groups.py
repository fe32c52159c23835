"""Message groups."""

from mqtt.case import Case, equal
from proton import Message
from scenario import collect

from gates.clients import HOUR, bodies, is_withheld, quorum, send, take


def test_protocols_share_a_group_and_a_stuck_one_holds_up_no_other(case: Case) -> None:
    sender = case.proton().create_sender(quorum(case, message_groups=True))
    case.channel.queue_bind("q", "amq.topic", "t")
    send(case, "a1", group_id="a")
    sender.send(Message(b"a2", inferred=True, group_id="a", priority=9))
    case.paho().publish("t", "a3", UserProperty=("x-group-id", "a"))
    send(case, "b1", group_id="b" * 255)
    send(case, "c1", group_id="c", opt_delivery_delay=HOUR)
    send(case, "c2", group_id="c")
    send(case, "free")
    method, _, body = take(case, auto_ack=False)
    equal([body, *bodies(case, 2)], ["a1", "b1", "free"])
    assert is_withheld(case)
    equal(case.queues("messages_blocked"), {"q": 3})
    case.channel.basic_nack(method.delivery_tag, requeue=True)
    equal(bodies(case, 3), ["a1", "a2", "a3"])


def test_consumers_work_on_all_groups_at_once_and_on_each_in_order(case: Case) -> None:
    quorum(case, message_groups=True)
    connection, got = case.pika(2).connection, []
    for _ in range(2):
        channel = connection.channel()
        channel.basic_qos(prefetch_count=2)
        channel.basic_consume("q", lambda channel, method, _, body: got.append((body.decode(), channel, method)))
    for body in [f"{group}{number}" for group in "abc" for number in range(4)]:
        send(case, body, group_id=body[0])
    for number in range(4):
        collect(connection, got, 3, 60)
        equal(sorted(body for body, _, _ in got), [f"{group}{number}" for group in "abc"])
        while got:
            _, channel, method = got.pop()
            channel.basic_ack(method.delivery_tag)


def test_a_batch_stays_with_one_consumer_and_comes_back_in_order(case: Case) -> None:
    quorum(case, message_groups=True, group_batch_size=3)
    for number in range(5):
        send(case, f"a{number}", group_id="a")
    channel, got = case.pika(2), []
    channel.basic_consume("q", lambda _channel, method, _, body: got.append((body.decode(), method.delivery_tag)))
    collect(channel.connection, got, 3, 60)
    equal([body for body, _ in got], ["a0", "a1", "a2"])
    channel.basic_nack(got[2][1], requeue=True)
    assert is_withheld(case)
    channel.close()
    equal(bodies(case, 5), [f"a{number}" for number in range(5)])
