"""Checks the long, the fair and the scheduling queue that the fixtures have in the virtual host `yard` since 0.5.0."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest
import wire
from harness.ctl import run_ctl
from harness.wait import eventually
from pika import frame, spec
from pika.adapters.blocking_connection import BlockingChannel
from scenario import Scenario, collect, consume_within

from released.depot import depth, number
from released.shop import APP, WAIT, body_of

BACKLOG = 60_000


@pytest.fixture
def channel(scenario: Scenario) -> Iterator[BlockingChannel]:
    with scenario.connect(**APP | {"virtual_host": "yard"}, heartbeat=0) as connection:
        yield connection.channel()


def warren(scenario: Scenario, tool: str, *words: str) -> str:
    node = json.loads(scenario.options.nodes)[0]
    return run_ctl(node["warren"], tool, "-n", node["name"], *words, "-p", "yard").stdout


def test_the_virtual_host_keeps_its_quota(scenario: Scenario) -> None:
    assert "9000000000" in warren(scenario, "ctl", "list_vhost_limits")


def test_a_snapshot_in_blocks_has_every_message_in_order(scenario: Scenario, channel: BlockingChannel) -> None:
    assert eventually(lambda: depth(channel, "long") == BACKLOG, WAIT)

    # pika would take longer to decode these messages than the nodes take to send them.
    user = APP["credentials"]
    login = spec.Connection.StartOk({}, "PLAIN", f"\0{user.username}\0{user.password}")
    with wire.Wire(scenario.ports[0], WAIT) as client:
        client.start()
        client.send(frame.Method(0, login).marshal())
        client.tune()
        client.open("yard")
        client.expect(wire.CONNECTION_OPEN_OK)
        client.open_channel()

        client.send(wire.consume(1, "long", no_ack=True))
        for i in range(BACKLOG):
            assert client.read_content() == b"%05d" % i + b"." * 300


def test_a_fair_queue_gives_out_two_of_each_group(channel: BlockingChannel) -> None:
    # Messages 10 and 20 have a higher priority, but message 1 had its place before they came.
    large = [1, 10, 20, *range(2, 10), *range(11, 20)]
    small = list(range(21, 25))
    _, got = consume_within(channel, "turns", 4, WAIT)

    for first in range(0, len(large), 2):
        due = large[first : first + 2] + small[first : first + 2]
        collect(channel.connection, got, len(due), WAIT)
        assert sorted(map(number, got)) == sorted(due)

        while got:
            method, _, _ = got.pop()
            channel.basic_ack(method.delivery_tag)


def test_scheduled_messages_wait_under_their_ids(scenario: Scenario) -> None:
    waiting = [json.loads(line) for line in warren(scenario, "messages", "export", "reminders").splitlines()]
    assert [datetime.fromtimestamp(line["due_at"] / 1000, UTC).year for line in waiting] == [2100] * 5
    assert sorted(line["payload"].encode() for line in waiting) == sorted(map(body_of, [1, 3, 4, 5, 6]))

    cancelled = [i for i in range(1, 7) if "Cancelled" in warren(scenario, "queues", "cancel_scheduled", "reminders", f"id-{i}")]
    assert cancelled == [1, 3, 4, 5, 6]
    assert not warren(scenario, "messages", "export", "reminders")
