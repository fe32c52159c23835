"""Routing keys, consumer tags, properties and header names that are not UTF-8."""

import pika
from harness.wait import eventually
from pika.exceptions import ChannelClosedByBroker
from proton.utils import BlockingConnection
from scenario import HOST, collect, get_within, run

RAW = bytes(range(240, 256))
SHOWN = RAW.decode(errors="replace")
TEXTS = ["content_type", "content_encoding", "correlation_id", "reply_to", "message_id", "type", "app_id", "cluster_id"]
PROPERTIES = pika.BasicProperties(headers={RAW: {RAW: 1}, "after": 2}, **dict.fromkeys(TEXTS, RAW))


def confirming(s):
    channel = s.connect().channel()
    channel.confirm_delivery()
    return channel


def refusal(s, act):
    try:
        act(confirming(s))
    except ChannelClosedByBroker as closed:
        return closed.reply_code, closed.reply_text
    return None, ""


def check_unchanged(s, what, method, properties):
    s.equal(f"{what}: key", method.routing_key, RAW)
    s.equal(f"{what}: properties", [getattr(properties, name) for name in TEXTS], [RAW] * len(TEXTS))
    s.equal(f"{what}: headers", (properties.headers[RAW], properties.headers["after"]), ({RAW: 1}, 2))


def declare(s, channel, kind, exchange="amq.direct", binding=None, **arguments):
    name = s.name_of(f"{kind}-{exchange}")
    channel.queue_declare(name, durable=True, arguments={"x-queue-type": kind, **arguments})
    channel.queue_bind(name, exchange, RAW, binding)
    return name


def idle(channel):
    channel.connection.process_data_events(0)
    return not channel.consumer_tags


def through_queues(s, kind):
    channel = confirming(s)
    dead = declare(s, channel, kind, "amq.topic")
    queue = declare(s, channel, kind, **{"x-dead-letter-exchange": "amq.topic"})
    channel.basic_publish("amq.direct", RAW, b"", PROPERTIES, mandatory=True)
    method, properties, _ = get_within(channel, queue, 30)
    check_unchanged(s, f"{kind} get", method, properties)
    channel.basic_reject(method.delivery_tag, requeue=False)
    got = []
    channel.basic_consume(dead, lambda _channel, *delivery: got.append(delivery), True, consumer_tag=RAW)
    collect(channel.connection, got, 1, 30)
    check_unchanged(s, f"{kind} dead letter", *got[0][:2])
    s.equal("consumer tag", got[0][0].consumer_tag, RAW)
    channel.queue_delete(queue)
    channel.queue_delete(dead)
    s.check("the server cancels it by that tag", eventually(lambda: idle(channel), 30))


def by_header(s):
    channel = confirming(s)
    queue = declare(s, channel, "classic", "amq.headers", {RAW: 1})
    channel.basic_publish("amq.headers", "", b"other", pika.BasicProperties(headers={RAW[1:] + b"\xff": 1}))
    channel.basic_publish("amq.headers", "", b"same", pika.BasicProperties(headers={RAW: 1}))
    s.equal("header names are matched as bytes", get_within(channel, queue, 30)[2], b"same")


def to_amqp10(s, kind):
    channel = confirming(s)
    queue = declare(s, channel, kind)
    connection = BlockingConnection(f"amqp://guest:guest@{HOST}:{s.ports[0]}")
    receiver = connection.create_receiver(f"/queues/{queue}")
    channel.basic_publish("amq.direct", RAW, b"", PROPERTIES)
    message = receiver.receive(30)
    found = [bytes(message.correlation_id), bytes(message.annotations["x-routing-key"]), message.group_id]
    s.equal(f"AMQP 1.0 from a {kind} queue", found, [RAW, RAW, SHOWN])
    connection.close()


def main(s):
    try:
        confirming(s).basic_publish("amq.direct", RAW, b"", PROPERTIES, mandatory=True)
        s.check("an unroutable message is returned", False)
    except pika.exceptions.UnroutableError as returned:
        check_unchanged(s, "return", returned.messages[0].method, returned.messages[0].properties)
    for name in ["user_id", "expiration"]:
        properties = pika.BasicProperties(**{name: RAW})
        code, _ = refusal(s, lambda channel, properties=properties: channel.basic_publish("", "q", b"", properties))
        s.equal(f"{name} is still checked", code, 406)
    for kind in ["classic", "quorum"]:
        through_queues(s, kind)
    by_header(s)
    for kind in ["classic", "stream"]:
        to_amqp10(s, kind)


run("binary_content", main)
