"""A node with mqtt.star_is_wildcard and rabbitmq_compatibility = 4.2."""

from mqtt.case import Case, equal
from mqtt.raw import packet, text
from mqtt.retained import retained


def test_a_star_matches_one_level(case: Case) -> None:
    filters = [("a/*/c", 0), ("a.*.c", 1), ("*/*/c", 1), ("$share/g/a/*/c", 1)]
    subscribers = [case.paho() for _ in filters]
    for subscriber, (name, qos) in zip(subscribers, filters, strict=True):
        subscriber.subscribe(name, qos)
    publisher = case.paho()
    for topic in ["a/c", "a/b/b/c", "$a/b/c", "a/b/c"]:
        publisher.publish(topic)
    equal([subscriber.get().topic for subscriber in subscribers], ["a/b/c"] * len(filters))


def test_a_star_finds_retained_messages(case: Case) -> None:
    client = case.paho()
    for topic in ["a/b", "a/b*", "a/b/c"]:
        client.publish(topic, retain=True)
    equal([retained(client, name) for name in ["a/*", "a/b*"]], [["a/b", "a/b*"], ["a/b*"]])
    equal(retained(case.paho(), "a.*.c"), ["a/b/c"])


def test_no_local_applies_to_a_star(case: Case) -> None:
    client = case.paho()
    client.subscribe("a/*", noLocal=True)
    client.publish("a/own")
    case.paho().publish("a/other")
    equal(client.get().topic, "a/other")
    equal(client.unsubscribe("a/*"), 0)


def test_the_flags_of_an_absent_will_are_ignored(case: Case) -> None:
    raw = case.socket(version=4)
    raw.send(packet(0x10, text("MQTT") + bytes([4, 0x2A, 0, 0]) + text("app")))
    equal(raw.connack(), 0)
