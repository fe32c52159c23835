"""Sessions, takeovers and wills."""

import itertools
import select

from mqtt.case import Case, becomes, equal
from mqtt.raw import PUBACK, PUBCOMP, PUBREC, PUBREL


def test_offline_messages_wait_for_any_version_on_any_node(case: Case) -> None:
    first, publisher = case.session("c", 0, version=4), case.paho()
    equal([first.subscribe(str(qos), options=qos) for qos in range(3)], [[0], [1], [2]])
    first.disconnect()
    equal(case.queues(), {"mqtt-subscription-cqos0": "classic", "mqtt-subscription-cqos1": "classic"})
    assert all("x-expires" not in str(arguments) for arguments in case.queues("arguments").values())
    for qos in range(3):
        publisher.publish(str(qos), qos=2)
    second = case.paho("c", 2, persistent=True)
    equal((second.present, sorted(second.get().qos for _ in range(3))), (True, [0, 1, 2]))
    second.subscribe("own", noLocal=True)
    equal(second.publish("own"), 0x10)
    second.close()
    third = case.paho("c", version=4, persistent=True)
    third.publish("own")
    becomes(lambda: third.get().topic, "own")
    third.close()
    equal((case.raw("c").present, case.queues()), (False, {}))


def test_disconnect_changes_the_expiry(case: Case) -> None:
    for client_id, before, after in [("longer", 4, 600), ("ended", 600, 0), ("shorter", 0xFFFFFFFF, 5)]:
        raw = case.session(client_id, expiry=before)
        equal(raw.granted["SessionExpiryInterval"], before)
        raw.subscribe("t")
        raw.disconnect(SessionExpiryInterval=after)
    becomes(lambda: list(case.queues()), ["mqtt-subscription-longerqos1"])
    equal([case.session(client_id).present for client_id in ["longer", "ended", "shorter"]], [True, False, False])


def test_a_session_that_lost_its_queue_is_not_present(case: Case) -> None:
    raw = case.session("c")
    raw.subscribe("t")
    case.channel.queue_delete("mqtt-subscription-cqos1")
    raw.closed(0x98)
    equal(case.session("c").present, False)


def test_unfinished_deliveries_resume_with_their_identifiers(case: Case) -> None:
    raw, publisher = case.session("c", 0), case.paho()
    raw.subscribe("t", options=2)
    for number, qos in enumerate([1, 2, 2, 1, 2]):
        publisher.publish("t", str(number), qos)
    done, refused, released, *held = [raw.message() for _ in range(5)]
    raw.ack(PUBACK, done.id)
    raw.ack(PUBREC, refused.id, b"\x80")
    raw.ack(PUBREC, released.id)
    pubrel = raw.expect(PUBREL)
    resumed = case.session("c", 2)
    raw.closed(0x8E)
    publisher.publish("t", "new")
    equal(resumed.expect(PUBREL), pubrel)
    equal([resumed.message() for _ in held], [message._replace(dup=True) for message in held])
    equal(resumed.message().payload, b"new")
    resumed.ack(PUBACK, held[1].id)
    resumed.closed(0x82)


def test_a_repeated_qos_2_publish_is_routed_once(case: Case) -> None:
    observer = case.paho()
    observer.subscribe("t")
    for node in range(3):
        raw = case.session("c", node, version=4 + node % 2)
        equal(raw.present, node > 0)
        raw.publish("t", b"first", 2)
        equal(raw.expect(PUBREC), b"\0\1")
    raw.ack(PUBREL, 1)
    raw.expect(PUBCOMP)
    raw.publish("t", b"second", 2)
    equal(observer.payloads(2), ["first", "second"])


def test_a_qos_2_message_arrives_however_many_overtake_it(case: Case) -> None:
    subscriber, publisher, count = case.session("c"), case.session("p"), 300
    subscriber.subscribe("t", options=2)
    subscriber.disconnect()
    for number in range(1, count + 1):
        publisher.publish("t" if number in (1, count) else "other", b"%d" % number, 2, number)
    equal([int.from_bytes(publisher.expect(PUBREC), "big") for _ in range(count)], list(range(1, count + 1)))
    # It holds the first message, as a replaced connection can.
    held, _, _ = case.channel.basic_get("mqtt-subscription-cqos1")
    subscriber = case.session("c", 2)
    equal(subscriber.message().payload, b"%d" % count)
    case.channel.basic_nack(held.delivery_tag)
    equal(subscriber.message().payload, b"1")


def test_qos_0_drops_only_the_redeliveries_that_must_not_arrive_twice(case: Case) -> None:
    dropped, queue = "warren_mqtt_redeliveries_dropped_total", "mqtt-subscription-cqos0"
    subscriber, publisher, before = case.session("c"), case.paho(), case.metric(dropped)
    subscriber.subscribe("t", options=0)
    subscriber.disconnect()
    for qos in [0, 2, 1]:
        publisher.publish("t", str(qos), qos)
    tags = [case.channel.basic_get(queue)[0].delivery_tag for _ in range(3)]
    case.channel.basic_nack(tags[-1], multiple=True)
    equal(case.session("c").message().payload, b"1")
    equal(case.metric(dropped) - before, 2)


def test_a_session_moves_between_nodes_a_hundred_times(case: Case) -> None:
    raw = case.session("c", 0)
    raw.subscribe("t")
    for node in range(1, 101):
        old, raw = raw, case.session("c", node)
        old.closed(0x8E)
    case.paho().publish("t", "intact")
    equal(raw.message().payload, b"intact")


def test_one_of_simultaneous_connections_survives(case: Case) -> None:
    case.session("c").subscribe("t")
    for _ in range(5):
        rivals = [case.socket(node) for node in range(6)]
        for raw in rivals:
            raw.input = raw.socket.makefile("rb", buffering=0)
            raw.send(raw.connect_packet("c", f"{case.vhost}:guest", clean=False, SessionExpiryInterval=600))
        rivals = [raw for raw in rivals if raw.connack() == 0]
        while len(rivals) > 1:
            ended = select.select([raw.socket for raw in rivals], [], [], 30)[0]
            assert ended, "two connections have one client identifier"
            rivals = [raw for raw in rivals if raw.socket not in ended]
        rivals[0].ping()
    case.paho().publish("t", "intact")
    equal(rivals[0].message().payload, b"intact")


def test_a_will_waits_for_its_delay_or_the_end_of_the_session(case: Case) -> None:
    observer = case.paho(node=0)
    observer.subscribe("will/+", 0)
    case.raw("orderly", will={}).disconnect()
    for client_id, delay, expiry in [("later", 600, 600), ("now", 600, 0), ("delay", 1, 600), ("expiry", 600, 1)]:
        case.session(client_id, expiry=expiry, will={"WillDelayInterval": delay}).close()
    equal(sorted(observer.payloads(3)), ["delay", "expiry", "now"])
    case.session("later", 2).disconnect(SessionExpiryInterval=0)
    observer.subscribe("will/delay", 0)
    retained = observer.get()
    equal((retained.topic, retained.retain), ("will/delay", True))


def test_a_takeover_publishes_the_will_unless_it_resumes_the_session_within_the_delay(case: Case) -> None:
    observer, expected = case.raw(node=0), []
    observer.subscribe("will/+", options=0)
    for number, (delay, expiry, clean, own_delay) in enumerate(itertools.product([0, 30], [0, 600], [True, False], [0, 30])):
        old = case.session(str(number), 0, expiry, will={"WillDelayInterval": delay})
        case.raw(str(number), 2, clean=clean, will={"WillDelayInterval": own_delay}).disconnect()
        old.closed(0x8E)
        expected += [f"will/{number}"] * (clean or not delay or not expiry)
    observer.publish("will/end")
    equal(list(iter(lambda: observer.message().topic, "will/end")), expected)


def test_a_clean_start_publishes_a_will_that_waits_for_its_delay(case: Case) -> None:
    observer, device = case.raw(node=0), case.session("device", will={"WillDelayInterval": 600})
    observer.subscribe("will/+", options=0)
    device.send(b"\xe0\1\4")
    device.closed()
    case.raw("device", 2).publish("will/device", b"online")
    equal([observer.message().payload for _ in range(2)], [b"device", b"online"])
