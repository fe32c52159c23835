"""Dots in topics, which routing keys cannot tell from slashes."""

import pika

from mqtt.case import Case, equal
from mqtt.raw import PUBACK, Raw
from mqtt.retained import retained

FILTERS = ["a/1.5", "a/1/5", "a/+", "a/+/+", "a/#", "a/1.5/+"]


def subscribers(case: Case) -> dict[str, Raw]:
    """A client for each filter, whose session was read back from the metadata."""
    for number, name in enumerate(FILTERS):
        client = case.session(str(number), 2)
        client.subscribe(name, "end")
        client.disconnect()
    return {name: case.session(str(number)) for number, name in enumerate(FILTERS)}


def topics(client: Raw) -> list[str]:
    """What it gets before the topic `end`."""
    return list(iter(lambda: client.message().topic, "end"))


def test_a_dot_is_ordinary_between_mqtt_clients_and_a_separator_for_amqp(case: Case) -> None:
    clients, publisher = subscribers(case), case.paho(node=0)
    for queue, key in [("words", "a.*.*"), ("levels", "a.*")]:
        case.queue(queue)
        case.channel.queue_bind(queue, "amq.topic", key)
    for topic in ["a/1.5", "a/1/5", "a/1.5/x.y", "end"]:
        publisher.publish(topic)

    expected = [["a/1.5"], ["a/1/5"], ["a/1.5"], ["a/1/5", "a/1.5/x.y"], ["a/1.5", "a/1/5", "a/1.5/x.y"], ["a/1.5/x.y"]]
    equal([topics(client) for client in clients.values()], expected)
    equal([case.channel.basic_get("words")[0].routing_key for _ in range(2)], ["a.1.5"] * 2)
    equal(case.depth("levels"), 0)


def test_an_amqp_message_reaches_every_filter_that_its_key_may_stand_for(case: Case) -> None:
    clients = subscribers(case)
    for key in ["a.1.5", "end"]:
        case.channel.basic_publish("amq.topic", key, b"", pika.BasicProperties(delivery_mode=2))
    equal([name for name, client in clients.items() if topics(client)], ["a/1.5", "a/1/5", "a/+/+", "a/#"])


def test_an_imported_subscription_gets_all_that_its_key_matches_until_it_is_renewed(case: Case) -> None:
    queue, publisher = "mqtt-subscription-oldqos1", case.paho()
    case.queue(queue)
    for key in ["a.1.5", "end"]:
        case.channel.queue_bind(queue, "amq.topic", key)
    for renews, expected in [(False, ["a/1.5", "a/1/5"]), (True, ["a/1.5"])]:
        if renews:
            case.session("old").subscribe("a/1.5")
        client = case.session("old")
        for topic in ["a/1.5", "a/1/5", "end"]:
            publisher.publish(topic)
        messages = [client.message() for _ in [*expected, "end"]]
        equal([message.topic for message in messages], [*expected, "end"])
        for message in messages:
            client.ack(PUBACK, message.id)
        client.disconnect()


def test_a_delayed_message_keeps_its_dots_also_for_a_shared_subscription(case: Case) -> None:
    client = case.paho()
    client.subscribe("a/+", 0)
    client.subscribe("$share/g/b/+")
    for topic in ["a/1.5", "b/1.5"]:
        client.publish(f"$delayed/1/{topic}")
    equal(sorted(client.get().topic for _ in range(2)), ["a/1.5", "b/1.5"])


def test_each_topic_has_its_own_retained_message(case: Case) -> None:
    publisher = case.paho(node=0)
    for topic in ["a/1.5", "a/1/5"]:
        publisher.publish(topic, retain=True)
    found = [retained(case.paho(), name) for name in FILTERS[:5]]
    equal(found, [["a/1.5"], ["a/1/5"], ["a/1.5"], ["a/1/5"], ["a/1.5", "a/1/5"]])
    publisher.publish("a/1.5", "", retain=True)
    equal(retained(case.paho(), "a/#"), ["a/1/5"])
