"""Checks all that the virtual host `depot` holds, which the fixtures have since 0.3.0."""

import json
import socket
import time
from datetime import UTC, datetime

import pika
import pytest
from harness.ctl import run_ctl
from harness.wait import eventually
from scenario import HOST, collect, consume_within
from stomp_cases.raw import Raw

from released.shop import APP, WAIT, body_of, by_priority

MINUTE = 60_000
DAY = 24 * 60 * MINUTE


@pytest.fixture
def channel(scenario):
    with scenario.connect(**APP | {"virtual_host": "depot"}, heartbeat=0) as connection:
        opened = connection.channel()
        opened.confirm_delivery()
        yield opened


@pytest.fixture
def warren(scenario):
    node = json.loads(scenario.options.nodes)[0]
    return lambda tool, *words: run_ctl(node["warren"], tool, "-n", node["name"], *words, "-p", "depot").stdout


def number(delivery):
    """Which message this is. It must be whole."""
    _, properties, body = delivery
    i = int(properties.message_id)
    assert (properties.headers["n"], properties.headers["t"]) == (i, {"ü": [1, "x"]})
    assert (properties.priority == 9) == (i % 10 == 0)
    assert body == body_of(i)
    return i


def depth(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def take(channel, queue, count):
    """Consumes the ready messages, of which there must be that many."""
    eventually(lambda: depth(channel, queue) >= count, WAIT)
    assert depth(channel, queue) == count
    return [channel.basic_get(queue, auto_ack=True) for _ in range(count)]


def export(warren, queue):
    return [json.loads(line) for line in warren("messages", "export", queue).splitlines()]


def test_the_mirrored_queue_keeps_its_order(channel, from_data):
    eventually(lambda: depth(channel, "ranked") == 145, WAIT)
    assert depth(channel, "ranked") == 145
    _, got = consume_within(channel, "ranked", 145, WAIT)
    assert list(map(number, got)) == by_priority(150)[5:]
    assert got[0][0].redelivered == from_data


@pytest.mark.parametrize(("waits_in", "arrives_in", "longest"), [("reminders", "reminders", 30 * DAY), ("amq.delayed.later", "released", 2**32 - 1)])
def test_delayed_messages_have_arrived_or_wait_as_the_clock_says(channel, warren, waits_in, arrives_in, longest):
    written = [int(line["payload"]) for line in export(warren, "written")]
    dates = [datetime(*day, tzinfo=UTC).timestamp() * 1000 for day in ((2031, 12, 17), (2199, 11, 6)) if waits_in == "reminders"]
    due = {}
    for first, at in zip((1, 11), written, strict=True):
        due |= dict(enumerate([at + 1, at + 5 * MINUTE, at + longest, *dates], first))

    # No message may become due during the checks. A cluster's clock never goes back, though the machine's may be behind.
    while any(abs(at - time.time() * 1000) < MINUTE for at in due.values()):
        time.sleep(1)
    now = max(time.time() * 1000, due[11])

    arrived = sorted((i for i in due if due[i] <= now), key=due.get)
    assert list(map(number, take(channel, arrives_in, len(arrived)))) == arrived

    waiting = [line for line in export(warren, waits_in) if line.get("state") == "delayed"]
    due_at = {int(line["properties"]["message_id"]): line["due_at"] for line in waiting}
    assert sorted(line["payload"].encode() for line in waiting) == sorted(body_of(i) for i in due if i not in arrived)
    if now > due[11]:
        assert due_at == pytest.approx({i: due[i] for i in due_at}, abs=MINUTE)


@pytest.mark.parametrize(("exchange", "queue", "held"), [("", "pending", 8), ("", "invoices", 0), ("once", "unique", 0)])
def test_a_repeated_key_is_dropped(channel, from_data, exchange, queue, held):
    # Only the last key is new.
    for i in [*range(1, 9), 9, 9] if from_data else [9, 9]:
        properties = pika.BasicProperties(headers={"x-deduplication-header": i if i % 2 else f"key-ü-{i}"})
        channel.basic_publish(exchange, queue, f"again {i}", properties)

    *old, (_, _, new) = take(channel, queue, held + 1)
    assert list(map(number, old)) == list(range(1, held + 1))
    assert new == b"again 9"


def test_each_group_is_delivered_in_order(channel, from_data):
    _, got = consume_within(channel, "accounts", 3, WAIT)
    for first in range(1, 30, 3):
        heads = list(range(first, min(first + 3, 30)))
        collect(channel.connection, got, len(heads), WAIT)
        assert sorted(map(number, got)) == heads

        while got:
            method, properties, _ = delivery = got.pop()
            assert properties.headers["x-group-id"] == f"account-{number(delivery) % 3}"
            assert method.redelivered == (from_data and number(delivery) == 1)
            channel.basic_ack(method.delivery_tag)


@pytest.mark.parametrize("queue", ["held-quorum", "held-classic"])
def test_a_queue_stays_paused_and_protected(channel, warren, queue):
    assert channel.basic_get(queue)[0] is None
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="protected"):
        channel.connection.channel().queue_delete(queue)

    warren("queues", "resume", queue)
    _, got = consume_within(channel, queue, 6, WAIT)
    assert list(map(number, got)) == list(range(1, 7))


def test_header_bindings_route_and_can_be_unbound(channel, from_data):
    def routed(*counts):
        for i in range(1, 42):
            channel.basic_publish("sorter", "", str(i), pika.BasicProperties(headers={"tenant": f"t{i}", "n": i}))
        return [[int(body) for _, _, body in take(channel, *each)] for each in zip(("tenants", "either"), counts, strict=True)]

    assert routed(38, 2) == [[1, 2, *range(5, 41)], [3, 41]]
    if from_data:
        for i in range(2, 41):
            channel.queue_unbind("tenants", "sorter", "", {"x-match": "all", "tenant": f"t{i}", "n": i})
        channel.queue_unbind("either", "sorter", "", {"x-match": "any", "tenant": "t3", "n": 41})
        assert routed(1, 0) == [[1], []]


def test_the_durable_stomp_subscription_has_its_messages():
    with socket.create_connection((HOST, 61613), WAIT) as connected:
        client = Raw(connected)
        client.send("CONNECT", accept_version="1.2", host="depot", login="app", passcode="app-secret")
        client.expect("CONNECTED")
        client.send("SUBSCRIBE", id="desk", destination="/topic/news.*", durable="true", auto_delete="false")
        for i in range(1, 11):
            assert client.expect("MESSAGE", destination=f"/topic/news.{i}").body == body_of(i)


@pytest.mark.parametrize("node", range(3))
def test_each_replica_of_the_stream_has_its_blobs(scenario, node):
    with scenario.connect(node, **APP | {"virtual_host": "depot"}) as connection:
        reader = connection.channel()
        reader.basic_qos(prefetch_count=12)
        deliveries = reader.consume("frames", arguments={"x-stream-offset": "first"}, inactivity_timeout=WAIT)
        assert [next(deliveries)[2] == b"frame %03d," % i * 40_000 for i in range(12)] == [True] * 12
