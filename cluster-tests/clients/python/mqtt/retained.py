"""Retained messages."""

from mqtt.case import Case, Paho, equal
from mqtt.raw import PUBACK, Raw


def retained(client: Paho, name: str, **options: int) -> list[str]:
    """The topics that a subscription gets before a live message."""
    client.subscribe("$end")
    client.subscribe(name, **options)
    client.publish("$end")
    return sorted(iter(lambda: client.get().topic, "$end"))


def test_wildcards_find_them_on_any_node(case: Case) -> None:
    publisher, deep = case.paho(node=0), "a/b/c/d/e/f"
    for topic in ["a", "a/", "a/b", deep, f"{deep}/g", "/a", "$x/a"]:
        publisher.publish(topic, retain=True)
    for client in [case.paho(node=2), case.paho("c", persistent=True)]:
        equal(retained(client, "a/#"), ["a", "a/", "a/b", deep, f"{deep}/g"])
        equal(retained(client, f"{deep}/#"), [deep, f"{deep}/g"])
        equal(retained(client, "+/+"), ["/a", "a/", "a/b"])
        equal(retained(client, "$share/g/a"), [])
    publisher.publish("a/b", "", retain=True)
    equal(retained(case.paho(node=2), "a/+/#"), ["a/", deep, f"{deep}/g"])


def test_more_than_a_window_or_a_buffer_of_them_arrive(case: Case) -> None:
    client = case.paho()
    for number in range(40):
        client.publish(f"t/{number}", bytes(20_000), qos=number % 3, retain=True)
    equal(len(retained(client, "t/+")), 40)


def test_subscription_options_apply(case: Case) -> None:
    client = case.paho()
    client.publish("t", retain=True, ContentType="text/plain")
    equal([retained(client, "t", retainHandling=handling) for handling in [2, 1, 1, 0, 0]], [[], ["t"], [], ["t"], ["t"]])
    for as_published in [False, True]:
        client.subscribe("t", retainAsPublished=as_published)
        client.publish("t", retain=True, ContentType="text/plain")
        stored, live = client.get(), client.get()
        equal((stored.retain, stored.properties.ContentType, live.retain), (True, "text/plain", as_published))


def crowd(case: Case) -> tuple[Raw, list[str]]:
    """Retains more than a socket holds, with QoS 0. Returns the publisher and the topics."""
    publisher, topics = case.raw(version=4), [f"t/a/{number}" for number in range(300)]
    for topic in topics:
        publisher.publish(topic, bytes(50_000), retain=True)
    publisher.publish("stored", qos=1)
    publisher.expect(PUBACK)
    return publisher, topics


def test_a_persistent_subscriber_gets_the_newest_value_last(case: Case) -> None:
    (publisher, topics), subscriber = crowd(case), case.session("c")

    def publish(topic: str, payload: bytes, retain: bool = True) -> None:
        publisher.publish(topic, payload, 1, retain=retain)
        publisher.expect(PUBACK)

    # These are replayed last, so their updates enter the queue first.
    for name in ["changed", "passed", "quiet"]:
        publish(f"t/z/{name}", b"old")
    subscriber.subscribe("t/#")
    publish("t/z/changed", b"new")
    publish("t/z/passed", b"new", retain=False)
    state = {}
    while "t/z/quiet" not in state:
        message = subscriber.message()
        state[message.topic] = message.payload
    equal([state[f"t/z/{name}"] for name in ["changed", "passed", "quiet"]], [b"new", b"new", b"old"])
    equal(len(state), len(topics) + 3)


def test_a_qos_0_subscriber_misses_no_update_while_its_replay_waits(case: Case) -> None:
    publisher, topics = crowd(case)
    subscriber = case.raw()
    subscriber.subscribe("t/#", options=0)
    for topic in [*topics, "t/end"]:
        publisher.publish(topic, b"new", 1)
        publisher.expect(PUBACK)
    state = dict(iter(lambda: subscriber.message()[:2], ("t/end", b"new")))
    equal([topic for topic in topics if state[topic] != b"new"], [])


def test_one_beyond_a_limit_is_refused_and_the_old_one_stays(case: Case) -> None:
    publisher, live, large = case.raw(), case.raw(node=0), bytes(1_100_000)
    failures = case.metric("warren_mqtt_retain_failures_total")
    live.subscribe("t", options=0)
    for packet_id, (payload, qos) in enumerate([(b"old", 1), (large, 1), (large, 0), (b"end", 0)], 1):
        publisher.publish("t", payload, qos, packet_id, retain=payload != b"end")
    equal([publisher.expect(PUBACK) for _ in range(2)], [b"\0\1", b"\0\2\x97"])
    equal([len(live.message().payload) for _ in range(3)], [3, len(large), 3])
    equal(case.metric("warren_mqtt_retain_failures_total") - failures, 2)

    live.subscribe("t", options=0)
    equal(live.message().payload, b"old")
