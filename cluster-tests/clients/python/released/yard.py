"""Checks all that the virtual host `yard` holds, which the fixtures have since 0.4.0."""

import json

import pika
import pytest
from harness.ctl import run_ctl
from harness.wait import eventually
from scenario import consume_within

from released.depot import depth, number, take
from released.shop import APP, WAIT


@pytest.fixture
def channel(scenario):
    with scenario.connect(**APP | {"virtual_host": "yard"}, heartbeat=0) as connection:
        opened = connection.channel()
        opened.confirm_delivery()
        yield opened


@pytest.fixture
def ctl(scenario):
    node = json.loads(scenario.options.nodes)[0]
    return lambda *words: run_ctl(node["warren"], "ctl", "-q", "-n", node["name"], *words).stdout


def numbers(channel, queue, count):
    return list(map(number, take(channel, queue, count)))


def test_dead_letters_arrive_once_when_their_obstacle_goes(channel, ctl, from_data):
    if not from_data:
        assert numbers(channel, "narrow", 3) + numbers(channel, "refused", 5) == list(range(1, 9))
        assert numbers(channel, "unrouted", 8) == list(range(1, 9))
        return

    assert depth(channel, "found") == 0
    ctl("clear_policy", "-p", "yard", "narrow")
    channel.queue_bind("found", "nowhere", "lost")
    assert numbers(channel, "narrow", 8) == list(range(1, 9))
    # The binding can appear during a sweep of the outbox, and later letters then overtake those that had no route.
    assert sorted(numbers(channel, "found", 8)) == list(range(1, 9))


def test_dead_letters_for_a_node_that_was_down_reach_it(channel, from_data):
    rejected = 6 if from_data else 0
    letters = take(channel, "away", 2 * rejected)
    for source in ("from-classic", "from-quorum"):
        own = [letter for letter in letters if letter[1].headers["x-first-death-queue"] == source]
        assert list(map(number, own)) == list(range(1, rejected + 1))
        assert numbers(channel, source, 9 - rejected) == list(range(rejected + 1, 10))


def test_rewritten_entries_keep_their_live_messages(channel):
    live = [*range(7, 3000, 100), *range(3000, 3010)]
    assert [body for _, _, body in take(channel, "sieve", len(live))] == [b"%04d" % i + b"<stays>" * 400 for i in live]


def test_shared_blob_files_keep_their_messages(channel):
    bodies = [body for _, _, body in take(channel, "scans", 5)]
    assert [body == b"scan %04d," % i * 30_000 for i, body in enumerate(bodies, 1)] == [True] * 5


@pytest.mark.parametrize("queue", ["once-killed", "once-stopped", "once-mirrored"])
def test_a_classic_queue_drops_the_keys_that_it_holds(channel, from_data, queue):
    eventually(lambda: depth(channel, queue) == 7, WAIT)
    for i in range(1, 9) if from_data else [1, 1]:
        properties = pika.BasicProperties(headers={"x-deduplication-header": i if i % 2 else f"key-ü-{i}"})
        channel.basic_publish("", queue, f"again {i}", properties)

    assert depth(channel, queue) == 8
    _, (*old, (_, _, new)) = consume_within(channel, queue, 8, WAIT)
    assert list(map(number, old)) == list(range(2, 9))
    assert new == b"again 1"


def test_the_history_names_who_purged_and_deleted(ctl, from_data):
    entries = json.loads(ctl("list_history", "--limit", "1000", "--formatter", "json"))
    # An operation on the whole cluster, such as a rebalance, names no object.
    entries = [entry for entry in entries if entry["name"]]
    scraps = sorted((entry["name"], entry["event"], entry["user"]) for entry in entries if entry["name"].startswith("scrap-"))
    names = [f"scrap-{half}-{node}" for half in range(2) for node in (1, 2, 3)] if from_data else []
    assert scraps == [(name, event, "app") for name in names for event in ("queue.created", "queue.deleted", "queue.purged")]
