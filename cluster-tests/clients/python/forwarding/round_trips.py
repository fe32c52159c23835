"""Queues with drawn features go through each tool and back. Consumers then get what they get from an untouched twin."""

import functools
import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pika
import pytest
from harness.wait import until
from pika.exceptions import NackError

from .moves import fields, planned, transfer
from .site import TIMEOUT, Site, alone

# A deadline is passed on as the time that is left, so it moves by as long as its message is under way.
MAX_DRIFT_MS = 1000 * TIMEOUT


def names(queues: list[dict]) -> list[str]:
    return [queue["name"] + suffix for queue in queues for suffix in ("", ".dead")]


def set_policies(site: Site, queues: list[dict]) -> None:
    for queue in queues:
        site.policy(f"^{queue['name']}$", queue["name"], **queue["policy"])


def declare(site: Site, queues: list[dict]) -> None:
    set_policies(site, queues)
    for queue in queues:
        site.queue(queue["name"] + ".dead")
        site.queue(queue["name"], **queue["arguments"])


def publish(site: Site, queue: dict, number: int) -> bool:
    """Returns whether the queue or its dead-letter queue gets the message, unless that is a duplicate."""
    with suppress(NackError):
        site.channel.basic_publish("", queue["name"], f"{number:<400}", pika.BasicProperties(delivery_mode=2, **queue["messages"][number]))
        return True
    return queue["arguments"]["x-overflow"] == "reject-publish-dlx"


def fill(site: Site, queues: list[dict]) -> None:
    declare(site, queues)
    site.channel.confirm_delivery()
    for queue in queues:
        name = queue["name"]
        # The first message has a history.
        publish(site, queue, 0)
        with site.channel.connection.channel() as channel:
            channel.basic_reject(next(channel.consume(name, inactivity_timeout=TIMEOUT))[0].delivery_tag, requeue=False)
        until(lambda name=name: not site.export(name))

        kept = 1 + sum(publish(site, queue, number) for number in range(1, len(queue["messages"])))
        until(lambda name=name: all(line["state"] != "dead" for line in site.export(name)))
        site.await_depth(f"{name}.dead", kept - len(site.export(name)))
        if queue["paused"]:
            site.ctl("pause", name)


def count_deliverable(lines: list[dict]) -> int:
    """A delayed message blocks the rest of its group."""
    count, blocked = 0, set()
    for line in lines:
        group = line["properties"].get("headers", {}).get("x-group-id")
        if line["state"] == "delayed":
            blocked |= {group} - {None}
        else:
            count += group not in blocked
    return count


def consume(site: Site, name: str) -> dict:
    """What a consumer gets, in order, and what then still waits."""
    got = []
    count = count_deliverable(site.export(name))
    with site.channel.connection.channel() as channel:
        channel.basic_qos(prefetch_count=1)
        for _, delivery in zip(range(count), channel.consume(name, inactivity_timeout=TIMEOUT), strict=False):
            for death in (delivery[1].headers or {}).get("x-death", []):
                del death["time"]
            got.append(fields(delivery) | {"redelivered": delivery[0].redelivered})
            channel.basic_ack(delivery[0].delivery_tag)
    rest = until(lambda: site.export(name), lambda lines: all(line["state"] != "unacknowledged" for line in lines))
    return {"delivered": got, "waiting": [(line["state"], int(line["payload"])) for line in rest]}


def observe(site: Site, queues: list[dict]) -> dict:
    site.use(site.node)
    site.channel.confirm_delivery()
    for queue in queues:
        if queue["paused"]:
            site.ctl("resume", queue["name"])
        # A queue still knows the keys of its messages.
        if "x-message-deduplication" in queue["arguments"] and queue["arguments"]["x-overflow"] != "reject-publish-dlx":
            publish(site, queue, int(site.export(queue["name"])[0]["payload"]))
    return {name: consume(site, name) for name in names(queues)}


def deadlines(site: Site, queues: list[dict]) -> dict:
    lines = [line for queue in queues for line in site.export(queue["name"])]
    return {(line["queue"], int(line["payload"]), key): line[key] for line in lines for key in ("due_at", "expires_at") if key in line}


@functools.cache
def twin(nodes: str, file: str) -> dict:
    queues = json.loads(Path(file).read_text())
    with Site(json.loads(nodes), "twin") as site:
        fill(site, queues)
        return observe(site, queues)


def assert_empty(site: Site, queues: list[dict]) -> None:
    assert [name for name in names(queues) if site.export(name)] == []


def by_transfer(home: Site, peer: Site, queues: list[dict], _: Path) -> None:
    set_policies(home, queues)
    transfer(home, peer)
    assert_empty(peer, queues)
    transfer(peer, home)


def by_cutover(home: Site, peer: Site, queues: list[dict], _: Path) -> None:
    peer.channel.connection.close()
    with planned(home, peer) as cutover:
        home.warren(*cutover)
        assert_empty(peer, queues)
        home.warren(*cutover, "--undo", "federation")


def by_backup(home: Site, peer: Site, _: list[dict], files: Path) -> None:
    for name, source, target in [("there", peer, home), ("back", home, peer)]:
        source.tool("backup", "create", files / name)
        source.api("DELETE", f"vhosts/{source.v}")
        target.tool("backup", "restore", files / name, "--vhost", target.vhost, "--users")


def by_lines(home: Site, peer: Site, queues: list[dict], files: Path) -> None:
    declare(home, queues)
    for name in names(queues):
        for file, source, target in [(files / f"{name}.there", peer, home), (files / f"{name}.back", home, peer)]:
            source.tool("messages", "export", name, file, "-p", source.vhost)
            source.channel.queue_purge(name)
            target.tool("messages", "import", name, file, "-p", target.vhost)


@alone
@pytest.mark.parametrize("there_and_back", [by_transfer, by_cutover, by_backup, by_lines])
def test_a_round_trip(home: Site, peer: Site, request: pytest.FixtureRequest, tmp_path: Path, there_and_back: Callable) -> None:
    file = request.config.option.queues
    queues = json.loads(Path(file).read_text())
    expected = twin(json.dumps(peer.nodes), file)

    fill(peer, queues)
    before = deadlines(peer, queues)
    there_and_back(home, peer, queues, tmp_path)
    assert deadlines(peer, queues) == pytest.approx(before, abs=MAX_DRIFT_MS)

    observed = observe(peer, queues)
    for queue in queues:
        for name in names([queue]):
            assert observed[name] == expected[name], (name, queue["arguments"], queue["policy"])
