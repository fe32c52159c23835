"""Streams through rstream. The last test kills a node."""

import asyncio
import contextlib
import json
import os
import signal
from collections.abc import Callable

import rstream
from amqp10.case import Case, equal
from rstream import AMQPMessage, CompressionType, Consumer, Producer, RawMessage

from streams import frames
from streams.over_amqp091 import Reader
from streams.over_amqp10 import drain


def address(case: Case, node: int = 1) -> dict:
    port = case.nodes[node]["stream"]
    return {"host": "127.0.0.1", "port": port, "username": "guest", "password": "guest", "vhost": case.vhost}


def rows(case: Case, *command: str) -> list[dict]:
    return json.loads(case.ctl(*command, "-p", case.vhost, "--formatter", "json"))


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.02)


async def send(producer: Producer, messages: list, **options: object) -> None:
    statuses = []
    for at in range(0, len(messages), 500):
        await producer.send_batch("q", messages[at : at + 500], on_publish_confirm=statuses.append, **options)
    await until(lambda: len(statuses) == len(messages))
    assert all(status.is_confirmed for status in statuses)


async def read(consumer: Consumer, count: int, **options: object) -> list[tuple[int, bytes]]:
    got = []
    await consumer.subscribe("q", lambda body, context: got.append((context.offset, body)), **options)
    await until(lambda: len(got) >= count)
    return got


async def test_replay_and_listings(case: Case) -> None:
    bodies = [b"%d" % n for n in range(int(os.environ.get("WARREN_TEST_ROUNDS", "1")) * 10_000)]
    async with Producer(**address(case)) as producer, Consumer(**address(case)) as consumer:
        await producer.create_stream("q", {"max-age": "1h", "max-length-bytes": 10**9})
        await send(producer, bodies)
        assert await read(consumer, len(bodies)) == list(enumerate(bodies))
        equal([row["confirmed"] for row in rows(case, "list_stream_publishers")], [len(bodies)])
        equal([(row["consumed"], row["offset_lag"]) for row in rows(case, "list_stream_consumers")], [(len(bodies), 0)])
    assert case.metric("warren_stream_bytes") > len(bodies)


async def test_deduplication(case: Case) -> None:
    case.queue()
    for ids in (range(1, 11), range(5, 16)):
        async with Producer(**address(case)) as producer:
            await send(producer, [RawMessage(b"m", publishing_id=n) for n in ids], publisher_name="p")
    equal((case.depth(), rows(case, "list_stream_tracking", "q")[0]["tracking_value"]), (15, 15))


async def test_sub_batches(case: Case) -> None:
    case.queue()
    async with Producer(**address(case)) as producer, Consumer(**address(case)) as consumer:
        for compression in (CompressionType.Gzip, CompressionType.No):
            await producer.send_sub_entry("q", [AMQPMessage(body=b"m")] * 3, compression)
        await until(lambda: case.depth() == 6)
        case.channel.basic_publish("", "q", "m")
        equal([bytes(message.body) for _, message in await read(consumer, 7, decoder=rstream.amqp_decoder)], [b"m"] * 7)
    equal(Reader(case, offset=0).offsets(7), list(range(7)))
    for credit, offsets in [(2, [0, 1]), (9, list(range(7)))]:
        equal([message.annotations["x-stream-offset"] for message in drain(case.proton(), {}, credit)[0]], offsets)


async def test_filter_values(case: Case) -> None:
    async def value(message: AMQPMessage) -> str:
        return message.application_properties["region"]

    case.queue()
    async with Producer(**address(case), filter_value_extractor=value) as producer, Consumer(**address(case)) as consumer:
        for region in "aba":
            await send(producer, [AMQPMessage(body=b"m", application_properties={"region": region})])
        got = await read(consumer, 2, filter_input=rstream.FilterConfiguration(["a"], lambda _: True))
        equal([offset for offset, _ in got], [0, 2])


async def test_single_active_consumers_share_a_super_stream(case: Case) -> None:
    async with Producer(**address(case)) as producer:
        await (await producer.default_client).create_super_stream("s", ["s-0", "s-1", "s-2"], list("012"), {})
    active, got = set(), []

    async def join(number: int) -> rstream.SuperStreamConsumer:
        async def updated(is_active: bool, context: rstream.EventContext) -> rstream.OffsetSpecification:
            (active.add if is_active else active.discard)((number, context.stream))
            return rstream.OffsetSpecification(rstream.OffsetType.OFFSET, sum(s == context.stream for _, s in got))

        consumer = rstream.SuperStreamConsumer(**address(case, number), super_stream="s")
        await consumer.start()
        await consumer.subscribe(
            lambda _, context: got.append((number, context.stream)),
            properties={"single-active-consumer": "true", "name": "app", "super-stream": "s"},
            consumer_update_listener=updated,
        )
        return consumer

    consumers = [await join(number) for number in range(3)]
    for owners in ([0, 1, 2], [0, 1, 0], [0, 0, 0]):
        expected, before = {(owner, f"s-{key}") for key, owner in enumerate(owners)}, len(got)
        await until(lambda wanted=expected: {pair for pair in active if pair[0] < len(consumers)} == wanted)
        for key in "012":
            case.channel.basic_publish("s", key, "m")
        await until(lambda count=before + 3: len(got) >= count)
        equal(sorted(got[before:]), sorted(expected))
        await consumers.pop().close()


async def test_routes_and_replica_commands(case: Case) -> None:
    def ctl(*command: str) -> None:
        case.ctl(*command, "-p", case.vhost)

    names, ports = [node["name"] for node in case.nodes], [node["stream"] for node in case.nodes]
    ctl("add_super_stream", "s", "--binding-keys", "us,eu", "--max-length-bytes", "1GB")
    ctl("restart_stream", "s-eu", "--preferred-leader-node", names[0])
    ctl("delete_replica", "s-eu", names[2])
    roles = {row["node"]: row["role"] for row in rows(case, "stream_status", "s-eu")}
    equal(roles, {names[0]: "writer", names[1]: "replica"})
    ctl("add_replica", "s-eu", names[2])
    async with Producer(**address(case)) as producer:
        client = await producer.default_client
        equal(await client.partitions("s"), ["s-us", "s-eu"])
        equal([await client.route(key, "s") for key in ("eu", "asia")], [["s-eu"], []])

        async def advertised() -> tuple[int, list[int]]:
            leader, replicas = await client.query_leader_and_replicas("s-eu")
            return leader.port, sorted(replica.port for replica in replicas)

        for command, others in (("drain", ports[1:2]), ("revive", ports[1:])):
            case.ctl(command, node=2)
            while await advertised() != (ports[0], others):
                await asyncio.sleep(0.02)
    ctl("delete_super_stream", "s")
    equal(rows(case, "list_queues"), [])


async def test_offsets_and_clients_outlive_the_leader(case: Case) -> None:
    case.queue()
    publisher, subscriber = frames.Client(case), frames.Client(case)
    equal([publisher.declare(0), subscriber.subscribe(1)], [1, 1])
    async with Consumer(**address(case)) as consumer:
        client = await consumer.default_client
        await client.store_offset("q", "app", 42)
        equal(await client.query_offset("q", "app"), 42)
        (leader,) = [row["node"] for row in rows(case, "stream_status", "q") if row["role"] == "writer"]
        if leader != case.nodes[0]["name"]:
            case.ctl("transfer_leadership", "-p", case.vhost, "q", case.nodes[0]["name"])
        os.kill(case.nodes[0]["pid"], signal.SIGKILL)
        publisher.publish()
        publisher.expect(frames.CONFIRM)
        equal((subscriber.expect(frames.DELIVER)[-1:], rows(case, "list_queues")[0]["messages"]), (b"m", 1))
        equal(rows(case, "list_stream_tracking", "q"), [{"type": "offset", "name": "app", "tracking_value": 42}])
        equal(await client.query_offset("q", "app"), 42)
        with contextlib.suppress(rstream.OffsetNotFound):
            equal(await client.query_offset("q", "other"), "no offset")
