"""Shared subscriptions."""

from mqtt.case import Case, becomes, equal
from mqtt.raw import PUBACK, PUBCOMP, PUBREC, PUBREL, Message, Raw, packet, text

GROUP, QUEUE = "$share/g/t", "mqtt-shared-g/t"
DROPPED = 'rabbitmq_global_messages_dead_lettered_maxlen_total{queue_type="rabbit_classic_queue"'


def test_members_of_a_shared_subscription_split_its_messages(case: Case) -> None:
    members, plain = [case.paho(node=node) for node in range(2)], case.paho()
    offline, failing = case.session("offline"), case.raw(node=2)
    for member in [*members, offline, failing]:
        member.subscribe("$share/g/t")
    equal(offline.subscribe("$share//t", "$share/g"), [0x8F, 0x8F])
    offline.disconnect()
    plain.subscribe("t")
    sent = [f"{number:02}" for number in range(60)]
    for payload in sent:
        plain.publish("t", payload)
    failing.message()
    failing.close()
    becomes(lambda: sum(member.messages.qsize() for member in members), len(sent))
    first, second = (member.payloads(member.messages.qsize()) for member in members)
    assert first and second and sorted(first + second) == sent == plain.payloads(len(sent))
    equal([member.unsubscribe("$share/g/t") for member in members], [0, 0])
    plain.publish("t", "kept")
    returned = case.session("offline")
    equal(returned.message().payload, b"kept")
    returned.disconnect(SessionExpiryInterval=0)
    becomes(lambda: "mqtt-shared-g/t" in case.queues(), False)


def test_a_shared_message_skips_members_that_it_is_too_large_for(case: Case) -> None:
    publisher = case.paho()
    small, large = case.raw(node=0, MaximumPacketSize=100), case.raw(node=2, MaximumPacketSize=1000, ReceiveMaximum=1)
    small.subscribe("$share/g/t")
    sent = [bytes([number]) * 500 for number in range(3)]
    for published, granted in [(1, 1), (0, 1), (1, 0)]:
        large.subscribe("$share/g/t", options=granted)
        for payload in [bytes(2000), *sent]:
            publisher.publish("t", payload, published)
        received = []
        for _ in sent:
            message = large.message()
            received.append(message.payload)
            if message.qos:
                large.ack(PUBACK, message.id)
        equal(sorted(received), sent)
    large.disconnect()
    for payload in [sent[0], b"fits"]:
        publisher.publish("t", payload)
    message = small.message()
    equal(message.payload, b"fits")
    small.ack(PUBACK, message.id)
    becomes(lambda: case.queues("messages"), {"mqtt-shared-g/t": 0})
    small.disconnect()


def complete(member: Raw, message: Message) -> None:
    member.ack(PUBREC, message.id)
    member.expect(PUBREL)
    member.ack(PUBCOMP, message.id)


def test_members_with_qos_2_get_each_message_once(case: Case) -> None:
    members, publisher = [case.paho(f"m{node}", node, persistent=node > 0) for node in range(3)], case.paho()
    equal([member.subscribe(GROUP, 2) for member in members], [2, 2, 2])
    members[1].subscribe("t", 2)
    sent = [f"{number:03}" for number in range(200)]
    for payload in sent:
        publisher.client.publish("t", payload, 2)
    becomes(lambda: sum(member.messages.qsize() for member in members), 2 * len(sent))
    becomes(lambda: set(case.queues("messages").values()), {0})
    received = [[member.get() for _ in range(member.messages.qsize())] for member in members]
    assert all(received) and {(message.qos, message.dup) for own in received for message in own} == {(2, False)}
    equal(sorted(message.payload.decode() for own in received for message in own), sorted(sent * 2))


def test_a_qos_2_message_waits_for_the_member_that_it_was_sent_to(case: Case) -> None:
    first, publisher = case.session("first", 0), case.paho()
    first.send(packet(0x82, b"\0\1\2\x0b\7" + text(GROUP) + b"\2"))
    equal(first.expect(0x90)[-1], 2)
    for granted, largest in [(None, 1000), (2, 1000), (1, 1000), (2, 100)]:
        publisher.publish("t", bytes(500), 2)
        sent = first.message()
        equal((sent.qos, sent.dup), (2, False))
        other = case.raw(node=2, MaximumPacketSize=largest)
        if granted:
            other.subscribe(GROUP, options=granted)
        first.close()
        if granted:
            becomes(lambda: case.queues("messages"), {QUEUE: 0, "mqtt-subscription-firstqos1": 1})
        other.ping()
        other.disconnect()
        first = case.session("first", 1)
        equal(first.message(), sent._replace(dup=True))
        equal(sent.properties, {"SubscriptionIdentifier": [7]})
        complete(first, sent)
        becomes(lambda: set(case.queues("messages").values()), {0})
    first.ping()


def test_a_qos_2_message_ends_with_its_session(case: Case) -> None:
    leaving, other, publisher = case.raw("leaving"), case.raw(node=2), case.paho()
    leaving.subscribe(GROUP, options=2)
    publisher.publish("t", "first", 2)
    leaving.message()
    other.subscribe(GROUP, options=2)
    leaving.disconnect()
    publisher.publish("t", "second", 2)
    message = other.message()
    equal(message.payload, b"second")
    complete(other, message)
    becomes(lambda: case.queues("messages"), {QUEUE: 0})
    other.ping()


def test_a_slow_qos_2_member_that_unsubscribes_loses_nothing(case: Case) -> None:
    offline, slow, publisher = case.session("offline"), case.raw(node=2), case.paho()
    offline.subscribe(GROUP, options=2)
    offline.disconnect()
    for number in range(10):
        publisher.publish("t", bytes([number]) * 1_000_000, 2)
    slow.subscribe(GROUP, options=2)
    slow.input.peek(1)
    slow.send(packet(0xA2, b"\0\2\0" + text(GROUP)))
    received = [body[-1] for _, body in iter(slow.read, (0xB0, b"\0\2\0\0"))]
    returned = case.session("offline")
    received += [returned.message().payload[0] for _ in range(10 - len(received))]
    equal(sorted(received), list(range(10)))


def test_a_member_whose_queue_is_full_holds_up_no_other(case: Case) -> None:
    limit = '{"max-length": 1, "overflow": "reject-publish"}'
    case.ctl("set_policy", "-p", case.vhost, "--apply-to", "queues", "full", "^mqtt-subscription-", limit)
    full, other, publisher = case.session("full"), case.raw(node=2, ReceiveMaximum=1), case.paho()
    full.subscribe(GROUP, options=2)
    for payload in "abcde":
        publisher.publish("t", payload, 2)
    sent = {full.message()._replace(dup=True, properties=None) for _ in "abcde"}
    other.subscribe(GROUP, options=2)
    full.close()
    becomes(lambda: case.queues("consumers")[QUEUE], 1)
    publisher.publish("t", "later", 2)
    message = other.message()
    equal(message.payload, b"later")
    complete(other, message)
    full = case.session("full")
    equal({full.message()._replace(properties=None) for _ in sent}, sent)
    other.ping()


def test_a_qos_0_group_is_transient_until_a_member_needs_more(case: Case) -> None:
    first, second, publisher = case.raw(node=0), case.raw(node=2), case.paho()
    for member in [first, second]:
        member.subscribe(GROUP, options=0)
    for durable in [False, True]:
        equal(case.queues("durable"), {QUEUE: durable})
        becomes(lambda: case.queues("consumers"), {QUEUE: 2})
        for payload in "ab":
            publisher.publish("t", payload)
        equal({first.message().payload, second.message().payload}, {b"a", b"b"})
        equal(second.subscribe(GROUP), [1])
    case.channel.queue_delete(QUEUE)
    first.closed(0x98)


def test_a_revoked_member_leaves_its_messages_to_the_group_until_it_is_permitted_again(case: Case) -> None:
    case.ctl("add_user", "revoked", "guest")
    case.permit("revoked")
    member = case.raw(user=f"{case.vhost}:revoked")
    member.subscribe(GROUP, options=0)
    case.permit("revoked", read="^$")
    other, publisher = case.raw(), case.paho()
    other.subscribe(GROUP)
    for payload in "ab":
        publisher.publish("t", payload)
    messages = [other.message(), other.message()]
    equal({message.payload for message in messages}, {b"a", b"b"})
    member.ping()

    for message in messages:
        other.ack(PUBACK, message.id)
    other.disconnect()
    case.permit("revoked")
    publisher.publish("t", "c")
    equal(member.message().payload, b"c")


def test_a_qos_0_group_keeps_its_backlog_when_it_becomes_durable(case: Case) -> None:
    case.ctl("set_policy", "-p", case.vhost, "--apply-to", "quorum_queues", "long", "^mqtt-", '{"max-length": 9999}')
    member, publisher = case.raw(node=0), case.raw()
    member.subscribe(GROUP, options=0)
    case.control_queue("pause", QUEUE)
    sent = [b"%d" % number for number in range(100)]
    for payload in sent:
        publisher.publish("t", payload, int(payload == sent[-1]))
    publisher.expect(PUBACK)
    joiner = case.session("joiner", 2)
    equal(joiner.subscribe(GROUP, "own"), [1, 1])
    joiner.disconnect()
    becomes(lambda: len(set(case.queues().values())), 1)
    assert case.queues("durable")[QUEUE] and "x-max-length" not in str(case.queues("arguments"))
    case.control_queue("resume", QUEUE)
    equal([member.message().payload for _ in sent], sent)


def test_a_qos_0_group_that_does_not_read_keeps_the_newest_messages(case: Case) -> None:
    stalled, publisher, before = case.raw(), case.raw(), case.metric(DROPPED)
    stalled.subscribe(GROUP, options=0)
    for number in range(2000):
        publisher.publish("t", number.to_bytes(2, "big") + bytes(40_000))
    publisher.publish("t", b"last", 1)
    publisher.expect(PUBACK)
    assert case.queues("message_bytes_ready")[QUEUE] <= 32 << 20
    received = list(iter(lambda: stalled.message().payload[:4], b"last"))
    assert received == sorted(received) and len(received) < 2000 and received[-1][:2] == (1999).to_bytes(2, "big")
    becomes(lambda: len(received) + case.metric(DROPPED) - before, 2000)
