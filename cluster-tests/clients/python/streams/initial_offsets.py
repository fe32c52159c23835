"""Streams that begin at another offset than 0."""

import struct

from amqp10.case import Case, equal

from streams.frames import CONFIRM, CREATE, DELIVER, RESPONSE, Client, text
from streams.over_amqp091 import STREAM, Reader, refusal
from streams.over_amqp10 import OFFSET, drain
from streams.over_http import api

HIGHEST = 2**62 - 1
RESOLVE = 31
FIRST, LAST, NEXT = 1, 2, 3


def create(client: Client, offset: object) -> int:
    return client.call(CREATE, text("q") + struct.pack(">I", 1) + text("stream-initial-offset") + text(str(offset)))


def resolve(client: Client, place: int) -> int:
    client.send(RESOLVE, bytes(4) + text("q") + struct.pack(">HI", place, 0))
    return struct.unpack(">Q", client.expect(RESOLVE | RESPONSE)[-8:])[0]


def test_consumers_of_an_empty_stream_get_its_first_message(case: Case) -> None:
    case.queue(stream_initial_offset=1000)
    readers = [Reader(case, offset=place) for place in ("first", "last", "next", 0, 5000)]
    equal((case.depth(), drain(case.proton(), {})[0]), (0, []))

    case.queue(messages=3)
    equal([reader.offsets(3) for reader in readers], [[1000, 1001, 1002]] * 5)
    equal(Reader(case, offset=1001).offsets(2), [1001, 1002])
    equal([message.annotations["x-stream-offset"] for message in drain(case.proton(), {OFFSET: "first"})[0]], [1000, 1001, 1002])
    equal(case.depth(), 3)


def test_a_declare_may_repeat_or_omit_the_offset(case: Case) -> None:
    def declare(name: str, offset: object) -> int | None:
        return refusal(case.pika().queue_declare, name, durable=True, arguments=STREAM | {"x-stream-initial-offset": offset})

    case.queue("plain")
    equal([declare("plain", offset) for offset in (0, 1000)], [None, 406])
    equal([declare("q", offset) for offset in (-1, HIGHEST + 1, "first", 1000, 1000, 0)], [406, 406, 406, None, None, 406])
    case.queue()


def test_the_stream_protocol_reaches_the_highest_offset(case: Case) -> None:
    client = Client(case)
    equal([create(client, offset) for offset in (-1, HIGHEST + 1, HIGHEST, HIGHEST, 7)], [17, 17, 1, 5, 17])
    equal([resolve(client, place) for place in (FIRST, LAST, NEXT)], [HIGHEST] * 3)

    client.declare(0)
    for _ in range(2):
        client.publish()
        client.expect(CONFIRM)
    equal([resolve(client, place) for place in (FIRST, LAST, NEXT)], [HIGHEST, HIGHEST + 1, HIGHEST + 2])
    client.subscribe(1)
    equal(struct.unpack_from(">Q", client.expect(DELIVER), 25), (HIGHEST,))


def test_the_http_api_takes_the_offset_as_text(case: Case) -> None:
    api(case, "queues/{}/q", {"durable": True, "arguments": STREAM | {"x-stream-initial-offset": str(HIGHEST)}})
    case.queue(messages=1)
    equal((api(case, "queues/{}/q")["initial_offset"], Reader(case, offset="first").offsets(1)), (HIGHEST, [HIGHEST]))
