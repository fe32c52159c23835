"""What consumers that take nothing cost."""

import re
import struct
from collections import defaultdict

from amqp10.case import Case, becomes, equal

from streams.frames import CREDIT, DELIVER, SUBSCRIBE, Client, text
from streams.over_amqp091 import Reader

SUBSCRIPTIONS, CHUNKS = 40, 8


def budget_used(case: Case) -> float:
    """In percent."""
    return float(re.search(r"budget\.deliveries: .*\((.*)%", case.ctl("memory_breakdown"))[1])


def test_stalled_consumers_give_their_buffers_up_and_miss_nothing(case: Case) -> None:
    case.queue()
    for _ in range(CHUNKS):
        case.channel.basic_publish("", "q", bytes(120_000))
    client, got = Client(case), defaultdict(list)

    def take(credit: int) -> None:
        for number in range(SUBSCRIPTIONS):
            client.send(CREDIT, struct.pack(">BH", number, credit))
        for _ in range(SUBSCRIPTIONS * credit):
            frame = client.expect(DELIVER)
            got[frame[0]] += struct.unpack_from(">Q", frame, 25)

    for number in range(SUBSCRIPTIONS):
        equal(client.call(SUBSCRIBE, bytes([number]) + text("q") + struct.pack(">HH", 1, 0)), 1)
    take(1)
    stalled = Reader(case, prefetch=1, offset=0)
    assert budget_used(case) < 200
    equal(Reader(case, offset=0).offsets(CHUNKS), list(range(CHUNKS)))
    becomes(lambda: budget_used(case), 0)
    take(CHUNKS - 1)
    equal(list(got.values()), [list(range(CHUNKS))] * SUBSCRIPTIONS)
    for count in range(1, CHUNKS + 1):
        equal(stalled.offsets(count), list(range(count)))
        stalled.channel.basic_ack(count)
