"""Compressed sub-batches, as consumers of other protocols get them."""

import gzip
import struct

import pytest
from amqp10.case import Case, becomes, equal
from pika.exceptions import ChannelClosedByBroker

from streams.frames import CONFIRM, Client, sized
from streams.over_amqp091 import Reader
from streams.over_http import api

GZIP = 1
BODIES = [letter * 40 for letter in (b"a", b"b", b"c")]
# BODIES by compression type, written by the libraries of RabbitMQ's Go client: gzip, Snappy, LZ4 and Zstandard.
FROM_GO = {
    1: "1f8b08000000000000ff626060d065082e5da0914824806b482212c03524130900000000ffff0300033d5cdf93000000",
    2: "ff060000734e61507059002200007d1860949301240000002d005375a028619a0100153100629a0100153100639a0100",
    3: "04224d186470b930000000af0000002d005375a028610100140531001f620100140531001f63010002000200e0636363636363636363636363636300000000c4fc823a",
    4: "28b52ffd0468dc0000600000002d005375a02861626305007045a8d200ae1c555a40e9900100009542d2a9",
}


def packed(bodies: list[bytes]) -> bytes:
    """Each body as a simple entry with one data section."""
    return b"".join(sized(b"\0\x53\x75\xb0" + sized(body)) for body in bodies)


def publish(case: Case, *sub_batches: tuple[int, int, int, bytes]) -> None:
    """Each sub-batch is its compression type, its number of messages, its unpacked size and its data."""
    client = Client(case)
    equal(client.declare(0), 1)
    for compression, count, size, data in sub_batches:
        client.publish(struct.pack(">BHI", 0x80 | compression << 4, count, size) + sized(data))
        client.expect(CONFIRM)


def test_every_compression_is_unpacked(case: Case) -> None:
    case.queue()
    publish(case, *[(compression, 3, 147, bytes.fromhex(data)) for compression, data in FROM_GO.items()])
    reader = Reader(case, offset=1)
    equal(reader.offsets(11), list(range(1, 12)))
    equal([body for _, _, body in reader.got], (BODIES * 4)[1:])
    becomes(lambda: [row["payload"].encode() for row in api(case, "queues/{}/q/peek?count=3&offset=5")], (BODIES * 4)[5:8])


def test_a_large_sub_batch_arrives_in_order_over_many_batches(case: Case) -> None:
    case.queue()
    bodies = [b"%1000d" % number for number in range(5000)]
    publish(case, (GZIP, len(bodies), len(packed(bodies)), gzip.compress(packed(bodies))))
    reader = Reader(case, prefetch=len(bodies), offset="first")
    equal(reader.offsets(len(bodies)), list(range(len(bodies))))
    assert [body for _, _, body in reader.got] == bodies


def test_an_unreadable_sub_batch_ends_its_consumer(case: Case) -> None:
    case.queue()
    good = (GZIP, 3, len(packed(BODIES)), gzip.compress(packed(BODIES)))
    publish(case, good, (GZIP, 2, 100, gzip.compress(bytes(1 << 20))), good)
    reader = Reader(case, offset="first")
    with pytest.raises(ChannelClosedByBroker, match="sub-batch at offset 3: it unpacks to more .* subscribe at offset 5"):
        reader.channel.start_consuming()
    equal(Reader(case, offset=5).offsets(3), [5, 6, 7])
