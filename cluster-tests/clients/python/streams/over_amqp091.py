"""Streams through pika."""

import time
from collections.abc import Callable
from datetime import UTC, datetime

import pika
from amqp10.case import Case, becomes, equal
from scenario import collect

STREAM = {"x-queue-type": "stream"}


class Reader:
    """A consumer on another node than the leader's."""

    def __init__(self, case: Case, queue: str = "q", prefetch: int = 1000, **arguments: object) -> None:
        self.channel, self.got = case.pika(1), []
        self.channel.basic_qos(prefetch_count=prefetch)
        arguments = {f"x-stream-{name.replace('_', '-')}": value for name, value in arguments.items()}
        self.channel.basic_consume(queue, lambda _, *delivery: self.got.append(delivery), arguments=arguments)

    def offsets(self, count: int, seconds: float = 30) -> list[int]:
        collect(self.channel.connection, self.got, count, seconds)
        return [properties.headers["x-stream-offset"] for _, properties, _ in self.got]


def refusal(call: Callable, *arguments: object, **options: object) -> int | None:
    try:
        call(*arguments, **options)
    except (pika.exceptions.ChannelClosedByBroker, pika.exceptions.ConnectionClosedByBroker) as error:
        return error.reply_code
    return None


def test_refusals(case: Case) -> None:
    case.queue()
    case.queue()
    wrong = [{"durable": False}, {"exclusive": True}, {"auto_delete": True}, {"queue": ""}]
    wrong += [{"arguments": STREAM | extra} for extra in ({"x-message-ttl": 1}, {"x-max-age": "1w"})]
    for options in wrong:
        equal(refusal(case.pika().queue_declare, **{"queue": "s", "durable": True, "arguments": STREAM} | options), 406)
    equal([refusal(Reader, case, prefetch=0), refusal(Reader, case, offset="foo")], [406, 406])
    equal(refusal(case.pika().basic_consume, "q", print, auto_ack=True), 540)
    equal([refusal(case.pika().basic_get, "q"), refusal(case.pika().queue_purge, "q")], [540, 540])


def test_settlements_only_grant_credit(case: Case) -> None:
    case.queue(messages=30)
    one, other = Reader(case, prefetch=10, offset="first"), Reader(case, offset="first")
    one.offsets(10)
    equal(one.offsets(11, 0.2), list(range(10)))
    one.channel.basic_nack(10, multiple=True, requeue=True)
    equal(one.offsets(20), list(range(20)))
    assert not any(method.redelivered for method, _, _ in one.got)
    equal((other.offsets(30), case.depth()), (list(range(30)), 30))
    case.channel.queue_delete("q")
    becomes(lambda: other.offsets(31, 0.05) and other.channel.consumer_tags, [])


def test_offsets_on_a_node_without_a_replica(case: Case) -> None:
    case.queue(messages=10, initial_cluster_size=1)
    second = int(time.time() + 0.2) + 1
    time.sleep(second + 0.2 - time.time())
    case.queue(messages=2, initial_cluster_size=1)
    starts = {"first": 0, "last": 11, "next": 12, 5: 5, 5000: 12, "1h": 0}
    starts |= {datetime.fromtimestamp(at, UTC): start for at, start in [(0, 0), (second, 10), (2 * second, 12)]}
    readers = [(Reader(case, offset=offset), start) for offset, start in starts.items()]
    case.channel.basic_publish("", "q", "new")
    for reader, start in readers:
        equal(reader.offsets(13 - start), list(range(start, 13)))


def test_retention(case: Case) -> None:
    case.queue(max_length_bytes=1_000_000, stream_max_segment_size_bytes=100_000)
    stalled = Reader(case, prefetch=1)
    for _ in range(60):
        case.channel.basic_publish("", "q", bytes(50_000))
    equal((case.depth(), Reader(case, offset="first").offsets(20)), (20, list(range(40, 60))))
    count = 1
    while (offsets := stalled.offsets(count))[-1] < 59:
        stalled.channel.basic_ack(count)
        count += 1
    equal(offsets[-20:], list(range(40, 60)))
    case.ctl("set_policy", "-p", case.vhost, "--apply-to", "streams", "age", "q", '{"max-age": "2s"}', "--force")
    becomes(case.depth, 2)


def test_consumers_that_do_not_read_miss_nothing(case: Case) -> None:
    case.queue(initial_cluster_size=1)
    for _ in range(3):
        case.channel.basic_publish("", "q", bytes(2_000_000))
    reader = Reader(case, offset="first")
    for _ in range(7):
        reader.channel.basic_consume("q", lambda _, *got: reader.got.append(got), arguments={"x-stream-offset": 0})
    time.sleep(0.5)
    equal(sorted(reader.offsets(24)), sorted([0, 1, 2] * 8))


def test_bloom_filters(case: Case) -> None:
    case.queue()
    for value in ["a", "b", None, "c", "a"]:
        case.channel.basic_publish("", "q", "", pika.BasicProperties(headers={"x-stream-filter-value": value}))
    equal(Reader(case, offset=0, filter="a").offsets(2), [0, 4])
    equal(Reader(case, offset=0, filter=["a", "c"], match_unfiltered=True).offsets(4), [0, 2, 3, 4])


def test_properties_and_address_survive(case: Case) -> None:
    case.queue()
    case.channel.queue_bind("q", "amq.topic", "#")
    sent = pika.BasicProperties("a/b", "gzip", {"n": 1, "x-list": [1]}, 2, 3, "c", "r", "9", "m", 5, "t", "guest", "app")
    case.channel.basic_publish("amq.topic", "k", "body", sent)
    reader = Reader(case, offset=0)
    reader.offsets(1)
    method, properties, body = reader.got[0]
    sent.headers["x-stream-offset"] = 0
    equal((method.exchange, method.routing_key, properties, body), ("amq.topic", "k", sent, b"body"))


def test_a_stream_with_one_replica_can_be_restarted(case: Case) -> None:
    case.queue(messages=1, initial_cluster_size=1)
    case.ctl("restart_stream", "-p", case.vhost, "q")
    case.channel.basic_publish("", "q", "1")
    assert case.depth() == 2
