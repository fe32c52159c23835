"""Streams through proton."""

import uuid

from amqp10.case import Case, equal
from proton import Described, Message, symbol, ulong
from proton.reactor import Filter
from proton.utils import BlockingConnection

from streams.over_amqp091 import Reader

OFFSET, BLOOM = symbol("rabbitmq:stream-offset-spec"), symbol("rabbitmq:stream-filter")
SQL, PROPERTIES, APPLICATION = ulong(0x120), symbol("amqp:properties-filter"), ulong(0x174)


def drain(connection: BlockingConnection, filters: dict, credit: int = 100) -> tuple[list[Message], int]:
    """The messages that a drain yields, and the number of filters that the broker echoed."""
    filters = {symbol(str(kind)): Described(kind, value) for kind, value in ({OFFSET: "first"} | filters).items()}
    receiver = connection.create_receiver("/queues/q", credit=0, name=uuid.uuid4().hex, options=Filter(filters))
    echoed = receiver.link.remote_source.filter
    echoed.rewind()
    echoed.next()
    receiver.link.drain(credit)
    connection.wait(lambda: receiver.link.credit == 0)
    return [message for message, _ in receiver.fetcher.incoming], len(echoed.get_object())


def test_filters(case: Case) -> None:
    connection = case.proton()
    sender = connection.create_sender(case.queue())
    for n in range(10):
        annotations = {symbol("x-stream-filter-value"): f"v{n % 5}"}
        sender.send(Message(n, subject=f"s{n % 2}", properties={"n": n}, annotations=annotations))
    for filters, expected, echoed in [
        ({OFFSET: ulong(8)}, [8, 9], 1),
        ({OFFSET: "next"}, [], 1),
        ({BLOOM: ["v1"]}, [1, 6], 2),
        ({PROPERTIES: {symbol("subject"): "&s:1"}}, [1, 3, 5, 7, 9], 2),
        ({APPLICATION: {"n": 3.0}, SQL: "n = 4"}, [3], 2),
        ({SQL: "n % 3 = 0 AND p.subject LIKE '_0'"}, [0, 6], 2),
        ({SQL: "n = = 1"}, list(range(10)), 1),
    ]:
        messages, count = drain(connection, filters)
        equal(([message.body for message in messages], count), (expected, echoed))
        equal([message.annotations["x-stream-offset"] for message in messages], expected)
    equal([message.body for message in drain(connection, {}, credit=3)[0]], [0, 1, 2])


def test_dead_letters_keep_their_history(case: Case) -> None:
    case.queue()
    case.queue("source", 1, queue_type="classic", message_ttl=0, dead_letter_exchange="", dead_letter_routing_key="q")
    reader = Reader(case, offset=0)
    reader.offsets(1)
    (death,) = reader.got[0][1].headers["x-death"]
    equal([death[name] for name in ("queue", "reason", "count", "routing-keys")], ["source", "expired", 1, ["source"]])
    (death,) = drain(case.proton(), {})[0][0].annotations["x-opt-deaths"]
    equal((death["queue"], death["reason"], death["count"]), ("source", "expired", 1))
