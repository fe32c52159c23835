"""Delays in a quorum queue, in an exchange and for MQTT."""

import json
import tempfile
import time

import pika
from mqtt.case import Case, becomes, equal
from pika.adapters.blocking_connection import BlockingChannel
from proton import Message, symbol, timestamp

from gates.clients import (
    HOUR,
    bodies,
    delayed_exchange,
    http,
    is_withheld,
    quorum,
    refused,
    send,
    take,
)


def test_a_queue_holds_the_messages_of_each_protocol(case: Case) -> None:
    sender, client = case.proton().create_sender(quorum(case)), case.paho()
    case.channel.queue_bind("q", "amq.topic", "t")
    case.queue("dying", message_ttl=0, dead_letter_exchange="", dead_letter_routing_key="q")
    send(case, "never", opt_delivery_delay=HOUR)
    for publish in [
        lambda due: send(case, "m", opt_delivery_time=due),
        lambda _: send(case, "m", opt_delivery_delay=300),
        lambda due: send(case, "m", "dying", opt_delivery_time=due),
        lambda due: sender.send(Message(b"m", inferred=True, annotations={symbol("x-opt-delivery-time"): timestamp(due)})),
        lambda _: client.publish("t", "m", UserProperty=("x-opt-delivery-delay", "300")),
    ]:
        due = int(time.time() * 1000) + 300
        publish(due)
        equal(bodies(case, 1), ["m"])
        assert time.time() * 1000 >= due
    equal(case.queues("messages_delayed")["q"], 1)
    equal([message["payload"] for message in http(case, "queues/{}/q/peek")], ["never"])
    equal(case.channel.queue_purge("q").method.message_count, 1)


def test_an_exchange_routes_when_due_and_negates_the_header(case: Case) -> None:
    case.queue()
    delayed_exchange(case, "q", kind="topic")
    case.channel.exchange_bind("later", "amq.fanout")
    for delay, exchange in [(200, "later"), ("200", "amq.fanout")]:
        sent = time.monotonic()
        send(case, "m", exchange=exchange, delay=delay)
        method, properties, _ = take(case)
        assert time.monotonic() - sent >= 0.2
        equal((method.exchange, method.routing_key, properties.headers), (exchange, "q", {"x-delay": -200}))
    sender = case.proton().create_sender("/exchanges/later/q")
    for section in [{"annotations": {symbol("x-delay"): 1.5}}, {"properties": {"x-delay": 2}}]:
        sender.send(Message(b"m", inferred=True, **section))
        equal(take(case)[1].headers, {"x-delay": -2})
    for invalid in [0, -5, "soon", True]:
        send(case, "m", exchange="later", delay=invalid)
        equal(case.channel.basic_get("q", auto_ack=True)[1].headers, {"x-delay": invalid})
    properties = pika.BasicProperties(headers={"x-delay": 1, "BCC": ["q"]}, priority=3, expiration="600000")
    case.channel.basic_publish("later", "other", "m", properties)
    got = take(case)[1]
    equal((got.headers, got.priority, got.expiration), ({"x-delay": -1}, 3, "600000"))


def test_an_exchange_holds_a_message_for_sixty_days(case: Case) -> None:
    case.queue()
    delayed_exchange(case, "q")
    send(case, "reminder", exchange="later", delay=60 * 24 * HOUR)
    send(case, "soon", exchange="later", delay=1)
    equal(bodies(case, 1), ["soon"])
    becomes(lambda: http(case, "exchanges/{}/later").get("messages_delayed"), 1)
    assert is_withheld(case)


def test_waiting_messages_are_counted_peeked_at_and_purged(case: Case) -> None:
    case.ctl("set_policy", "-p", case.vhost, "all", ".*", '{"expires": 1, "max-length": 1, "overflow": "drop-head"}')
    delayed_exchange(case)
    for body, delay in [("second", 2 * HOUR), ("first", HOUR), ("without a route", 1)]:
        case.channel.basic_publish("later", "q", body, pika.BasicProperties(headers={"x-delay": delay}))
    becomes(lambda: http(case, "exchanges/{}/later").get("messages_delayed"), 2)
    assert {"name": "later", "messages_delayed": 2} in case.rows("list_exchanges", "-p", case.vhost, "name", "messages_delayed")
    equal([message["payload"] for message in http(case, "queues/{}/amq.delayed.later/peek?count=9")], ["first", "second"])
    assert is_withheld(case, "amq.delayed.later")
    equal(case.channel.queue_purge("amq.delayed.later").method.message_count, 2)


def test_a_holding_queue_belongs_to_its_exchange(case: Case) -> None:
    names = ["later", "é" * 127, "é" * 127 + "x"]
    for name in names:
        delayed_exchange(case, name=name)
    refused(case, 403, "belongs to", BlockingChannel.queue_delete, "amq.delayed.later")
    refused(case, 403, "belongs to", BlockingChannel.queue_bind, "amq.delayed.later", "amq.fanout")
    exported = http(case, "definitions/{}")
    equal(exported["queues"], [])
    for name in names:
        case.channel.exchange_delete(name)
    becomes(case.queues, {})
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        exchanges = [{**exchange, "vhost": case.vhost} for exchange in exported["exchanges"]]
        bypass = {"vhost": case.vhost, "source": "amq.fanout", "destination": "amq.delayed.later", "destination_type": "queue", "routing_key": ""}
        json.dump({"exchanges": exchanges, "bindings": [bypass]}, file)
        file.flush()
        case.ctl("import_definitions", file.name, "--allow-skips", node=0)
    becomes(lambda: len(case.queues()), 3)
    equal(http(case, "definitions/{}")["bindings"], [])
    case.ctl("set_permissions", "-p", case.vhost, "guest", "", "", r"^amq\.", node=0)
    refused(case, 403, "exchange 'later'", BlockingChannel.queue_purge, "amq.delayed.later")


def test_the_default_exchange_does_not_lead_to_a_holding_queue(case: Case) -> None:
    def publish(channel: BlockingChannel, key: str, **headers: list[str]) -> None:
        channel.confirm_delivery()
        channel.basic_publish("", key, "direct", pika.BasicProperties(headers=headers))

    case.queue("q")
    case.queue("witness")
    case.queue("dying", message_ttl=0, dead_letter_exchange="")
    delayed_exchange(case, "q", kind="fanout")
    case.channel.exchange_declare("once", "x-message-deduplication", durable=True)
    case.channel.queue_bind("q", "once")
    case.channel.exchange_declare("detour", arguments={"alternate-exchange": ""})
    for exchange, holding in [("later", "amq.delayed.later"), ("once", "amq.deduplicated.once")]:
        refused(case, 403, "belongs to", publish, holding)
        refused(case, 403, "belongs to", publish, "q", BCC=[holding])
        case.channel.basic_publish("detour", holding, "by an alternate exchange")
        case.channel.queue_bind("dying", "amq.direct", holding)
        # Its copy in `witness` shows that the dead letter has been routed.
        case.channel.basic_publish("amq.direct", holding, "dead", pika.BasicProperties(headers={"CC": ["witness"]}))
        equal(bodies(case, 1, "witness"), ["dead"])
        send(case, "proper", exchange=exchange, delay=1, deduplication_header="k")
        equal(bodies(case, 1), ["proper"])


def test_a_wrong_delayed_type_is_refused(case: Case) -> None:
    for arguments in [{}, *({"x-delayed-type": kind} for kind in ["bogus", "x-delayed-message", 5])]:
        refused(case, 406, "x-delayed-type", BlockingChannel.exchange_declare, "x", "x-delayed-message", arguments=arguments)


def test_a_full_queue_loses_nothing_and_holds_up_no_other(case: Case) -> None:
    case.ctl("set_policy", "-p", case.vhost, "full", "^full$", '{"max-length": 1, "overflow": "reject-publish"}', node=0)
    case.queue("full")
    case.queue()
    delayed_exchange(case, "full", "q")
    # More than the exchange has on their way at a time.
    unconfirmed = case.channel.connection.channel()
    for key in ["full"] * 3000 + ["q"]:
        unconfirmed.basic_publish("later", key, key, pika.BasicProperties(headers={"x-delay": 1}))
    equal((bodies(case, 1), case.depth("full")), (["q"], 1))
    case.ctl("clear_policy", "-p", case.vhost, "full")
    becomes(lambda: case.depth("full") >= 3000, True)


def test_mqtt_delays_by_topic(case: Case) -> None:
    subscriber, publisher = case.paho(node=2), case.paho(version=4)
    subscriber.subscribe("t/+", qos=2)
    publisher.publish("$delayed/3600/t/never")
    sent = time.monotonic()
    for qos in range(3):
        publisher.publish(f"$delayed/1/t/{qos}", qos=qos)
    got = [subscriber.get() for _ in range(3)]
    assert min(message.timestamp for message in got) - sent >= 1
    equal(sorted((message.topic, message.qos) for message in got), [(f"t/{qos}", qos) for qos in range(3)])
    for topic, retain, reason in [("soon/t", False, 0x90), ("4294968/t", False, 0x90), ("1", False, 0x90), ("1/t", True, 0x9A)]:
        raw = case.raw()
        raw.publish(f"$delayed/{topic}", retain=retain)
        raw.closed(reason)


def test_a_qos_2_message_that_many_overtake_is_no_duplicate(case: Case) -> None:
    subscriber, publisher = case.paho(), case.paho()
    subscriber.subscribe("t", qos=2)
    publisher.publish("$delayed/2/t", "late", qos=2)
    for _ in range(140):
        publisher.publish("t", qos=2)
    assert "late" in subscriber.payloads(141)
