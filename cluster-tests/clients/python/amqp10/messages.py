"""The bare message, and conversions to and from AMQP 0-9-1."""

import random
import uuid
import zlib

import pika
from proton import Message, symbol, ulong

from amqp10.case import all_kinds, equal
from amqp10.raw import BODY, decode, section


@all_kinds
def test_the_bare_message_arrives_byte_for_byte_also_as_a_dead_letter(case):
    raw, address = case.raw(), case.queue(dead_letter_exchange="", dead_letter_routing_key="dead")
    sources = [address, case.queue("dead"), case.queue("stream", queue_type="stream")]
    sender, receivers = raw.sender(address), [raw.receiver(source, 9) for source in sources]
    sent = {symbol("x-exchange"): "no", symbol("x-cc"): ["stream"]}
    # A list32 with a str32; a map32 with a two-byte boolean and a NaN with a payload.
    head = bytes.fromhex("005373 d0 0000000a 00000001 b10000000169 005374 d1 00000011 00000004 a101615601 a10162727fc00001")
    for body in [BODY, BODY + BODY, section(0x76, [1]) * 2, bytes.fromhex("005377 74 01020304")]:
        bare = head + body + section(0x78, {symbol("x-opt-crc"): zlib.crc32(head + body)})
        raw.publish(sender, section(0x71, {symbol("x-hop"): 1}) + section(0x72, sent) + bare)
        for receiver in receivers:
            frame = raw.expect("transfer", handle=receiver)
            annotations, rest = decode(decode(frame.payload)[1])
            equal((annotations["x-exchange"], rest), ("", bare))
            raw.settle(frame.id, outcome="rejected")


@all_kinds
def test_a_large_message_is_split_to_the_frame_size(case):
    address, body = case.queue(), random.Random(1).randbytes(10_000_000)
    case.proton().create_sender(address).send(Message(body, inferred=True, durable=True))
    raw = case.raw(max_frame=4096)
    raw.receiver(address, 1)
    frames = [raw.expect("transfer")]
    while frames[-1].more:
        frames.append(raw.expect("transfer"))
    equal({frame.size for frame in frames[:-1]}, {4096})
    assert b"".join(frame.payload for frame in frames).endswith(body)
    sender = raw.sender(case.queue("back"))
    for number, frame in enumerate(frames):
        raw.transfer(sender, frame.payload, more=bool(frame.more))
        if number % 100 == 0:
            raw.echo()
    equal((raw.expect("disposition").state.kind, case.channel.basic_get("back")[2] == body), ("accepted", True))


ID = uuid.UUID(int=7)
AMQP10 = {
    "durable": True,
    "priority": 7,
    "ttl": 600,
    "id": ID,
    "correlation_id": "c",
    "user_id": b"guest",
    "reply_to": "/queues/a%20b",
    "creation_time": 1_700_000_000,
    "group_id": "app",
    "content_type": "text/plain",
    "content_encoding": "gzip",
    "properties": {"n": 1, "s": "é", "b": True, "v": None},
}
ANNOTATIONS = {symbol("x-cc"): ["copy"], symbol("x-a"): [{"k": 1}], symbol("x-basic-type"): "order"}
AMQP091 = pika.BasicProperties(
    delivery_mode=2,
    priority=7,
    expiration="600000",
    message_id=ID.urn,
    correlation_id="c",
    user_id="guest",
    reply_to="a b",
    timestamp=1_700_000_000,
    app_id="app",
    content_type="text/plain",
    content_encoding="gzip",
    type="order",
    headers={**AMQP10["properties"], "CC": ["copy"], "x-a": [{"k": 1}]},
)


@all_kinds
def test_properties_convert_in_both_directions(case):
    connection, address, copy = case.proton(), case.queue(), case.queue("copy")
    connection.create_sender(address).send(Message(b"body", inferred=True, annotations=ANNOTATIONS, **AMQP10))
    method, properties, body = case.channel.basic_get("copy", auto_ack=True)
    equal((method.routing_key, vars(properties), body), ("q", vars(AMQP091), b"body"))
    case.channel.basic_publish("", "q", body, properties)
    message = connection.create_receiver(copy).receive()
    equal(({name: getattr(message, name) for name in AMQP10}, bytes(message.body)), (AMQP10, b"body"))
    equal(message.annotations, {**ANNOTATIONS, "x-exchange": "", "x-routing-key": "q"})


def test_a_value_body_survives_a_hop_through_amqp_0_9_1(case):
    connection, address = case.proton(), case.queue()
    connection.create_sender(address).send(Message({"k": [1]}, id=ulong(5), correlation_id="c" * 256))
    _, properties, body = case.channel.basic_get("q", auto_ack=True)
    equal((properties.type, properties.message_id), ("amqp-1.0", "5"))
    equal(properties.headers, {"x-correlation-id": "c" * 256})
    receiver = connection.create_receiver(address)
    for sent, expected in [(body, {"k": [1]}), (b"not sections", b"not sections")]:
        case.channel.basic_publish("", "q", sent, properties)
        message = receiver.receive()
        equal(message.body, expected)
