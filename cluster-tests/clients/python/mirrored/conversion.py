"""Setting and clearing the policy converts a queue under its clients."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pika
from gates.clients import bodies, http, refused, take
from harness.wait import eventually
from mqtt.case import Case, becomes, equal
from pika.adapters.blocking_connection import BlockingChannel
from scenario import collect, consume_within

from mirrored.admin import NODES, await_members, mirror, set_policy, unmirror, view


def round_trip(case: Case) -> None:
    """The queue ends up unmirrored on another node."""
    mirror(case)
    case.ctl("transfer_leadership", "-p", case.vhost, "q", NODES[(NODES.index(view(case)["leader"]) + 1) % 3])
    unmirror(case)


def test_busy_clients_get_each_message_once_and_in_order(case: Case) -> None:
    case.queue(message_ttl=3_600_000)
    case.channel.queue_bind("q", "amq.direct", "k")
    stop, publisher, consumer = threading.Event(), case.pika(1), case.pika(2)

    def publish() -> int:
        for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
            publisher.basic_publish("amq.direct", "k", str(number), pika.BasicProperties(delivery_mode=1 + number % 2), True)
        publisher.basic_publish("amq.direct", "k", "end")
        return number + 1

    def consume() -> int:
        consumer.basic_qos(prefetch_count=20)
        for number, (method, _, body) in enumerate(consumer.consume("q", inactivity_timeout=60)):
            consumer.basic_ack(method.delivery_tag)
            if body == b"end":
                break
            equal((int(body), method.redelivered), (number, False))
        return number

    with ThreadPoolExecutor() as pool:
        published, consumed = pool.submit(publish), pool.submit(consume)
        try:
            round_trip(case)
            round_trip(case)
        finally:
            stop.set()
        equal(consumed.result(), published.result())
    becomes(lambda: case.queues("messages"), {"q": 0})


def test_unacknowledged_deliveries_and_priorities_are_kept(case: Case) -> None:
    case.queue(max_priority=5)
    for number in range(12):
        case.channel.basic_publish("", "q", str(number), pika.BasicProperties(priority=number % 2 * 5))
    fetched = take(case, auto_ack=False)[0]
    channel = case.pika(1)
    channel.basic_qos(prefetch_count=7)
    tag, got = consume_within(channel, "q", 7, 60)
    channel.basic_cancel(tag)
    equal([int(body) for _, _, body in got], [3, 5, 7, 9, 11, 0, 2])
    channel.basic_nack(7)
    mirror(case)
    channel.basic_ack(1)
    channel.basic_nack(4)
    becomes(lambda: case.queues("messages_unacknowledged"), {"q": 5})
    unmirror(case)
    channel.basic_ack(2)
    case.channel.basic_ack(fetched.delivery_tag)
    channel.close()
    becomes(case.depth, 9)
    rest = [take(case) for _ in range(9)]
    equal([int(body) for _, _, body in rest], [7, 9, 11, 0, 2, 4, 6, 8, 10])
    equal([method.redelivered for method, _, _ in rest], [True] * 5 + [False] * 4)


def test_a_consumer_that_does_not_read_meanwhile_gets_the_right_messages(case: Case) -> None:
    case.queue()
    expected = [bytes([number]) * 200_000 for number in range(150)]
    for body in expected:
        case.channel.basic_publish("", "q", body, pika.BasicProperties(delivery_mode=2))
    channel, got = case.pika(), []
    channel.basic_consume("q", lambda _c, _m, _p, body: got.append(body), exclusive=True)
    for convert in (mirror, unmirror, mirror):
        convert(case)
        refused(case, 403, "exclusive", BlockingChannel.basic_consume, "q", print)
    collect(channel.connection, got, len(expected), 60)
    assert got == expected, [body[0] for body in got]


def test_messages_expire_during_and_after_it(case: Case) -> None:
    case.queue("dead")
    case.queue(dead_letter_exchange="", dead_letter_routing_key="dead")
    for number in range(200):
        case.channel.basic_publish("", "q", str(number), pika.BasicProperties(expiration=str(number * 15)))
    case.channel.basic_publish("", "q", "stays", pika.BasicProperties(expiration="3600000"))
    mirror(case)
    unmirror(case)
    equal(sorted(map(int, bodies(case, 200, "dead"))), list(range(200)))
    equal((bodies(case, 1), case.depth("dead")), (["stays"], 0))


def test_dead_letters_without_a_route_go_with_their_queue(case: Case) -> None:
    case.queue(dead_letter_exchange="", dead_letter_routing_key="dead", messages=12)
    for _ in range(10):
        case.channel.basic_reject(take(case, auto_ack=False)[0].delivery_tag, requeue=False)
    round_trip(case)

    case.queue("dead")
    dead = [take(case, "dead") for _ in range(10)]
    equal([(body, properties.headers["x-first-death-reason"]) for _, properties, body in dead], [(str(n), "rejected") for n in range(10)])
    equal((bodies(case, 2), case.depth("dead")), (["10", "11"], 0))


def test_a_paused_queue_stays_paused(case: Case) -> None:
    case.queue(messages=1)
    case.ctl("pause", "-p", case.vhost, "q")
    _, got = consume_within(case.channel, "q", 0, 0)
    round_trip(case)
    equal(case.depth(), 1)
    case.ctl("resume", "-p", case.vhost, "q")
    collect(case.channel.connection, got, 1, 60)
    equal(len(got), 1)


def test_a_link_keeps_its_credit_and_its_unsettled_delivery(case: Case) -> None:
    receiver = case.proton().create_receiver(case.queue(messages=6), credit=1)
    for number, convert in enumerate([mirror, unmirror, mirror]):
        message = receiver.receive()  # Its body is a view that must not outlive it.
        equal(bytes(message.body), str(number).encode())
        convert(case)
        receiver.accept()
    receiver.close()
    becomes(case.depth, 3)
    equal(bodies(case, 3), ["3", "4", "5"])


def test_an_mqtt_session_goes_on(case: Case) -> None:
    client = case.paho("c", persistent=True)
    client.subscribe("t")
    [queue] = case.queues()
    set_policy(case)
    client.publish("t", "0")
    await_members(case, NODES, queue)
    client.publish("t", "1")
    case.ctl("clear_policy", "-p", case.vhost, "ha")
    client.publish("t", "2")
    await_members(case, [], queue)
    client.publish("t", "3")
    equal(client.payloads(4), list("0123"))


def test_many_queues_take_turns(case: Case) -> None:
    for number in range(12):
        case.queue(f"q{number}", messages=1)
    set_policy(case)
    case.channel.queue_delete("q0")
    assert eventually(lambda: [len(queue.get("members", [])) for queue in http(case, "queues/{}")] == [3] * 11, 90)
    equal(set(case.queues("messages").values()), {1})
