"""A cluster with every kind of data is backed up under load, and restored elsewhere."""

import asyncio
import json
import os
import pickle
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pika
from harness.wait import eventually
from scenario import get_within

from backup import contents, fan_out
from backup.site import KINDS, UNAVAILABLE, WAIT, Line, Site, same

BACKLOG = 600
# The type of each queue under load.
BUSY = {"busy-local": "classic"} | {f"busy-{kind}": kind for kind in KINDS}


def numbered(number: int) -> str:
    return f"{number:<8000}"


class Load:
    """Publishes consecutive numbers to each type of queue. The queues lose one for each, and so stay as long as they are."""

    def __init__(self, site: Site) -> None:
        self.confirmed, self.stop, self.channel = BACKLOG, threading.Event(), site.connect(1)
        self.channel.confirm_delivery()
        site.keep_one_copy("busy", "^busy-local$")
        for queue, kind in BUSY.items():
            site.channel.queue_bind(site.declare(queue, kind), "amq.fanout")
        site.publish("", map(numbered, range(BACKLOG)), "amq.fanout")

    def run(self) -> None:
        while not self.stop.is_set():
            self.channel.basic_publish("amq.fanout", "", numbered(self.confirmed), pika.BasicProperties(delivery_mode=2))
            for queue in ("busy-local", "busy-classic", "busy-quorum"):
                method, _, body = get_within(self.channel, queue, WAIT)
                assert int(body) == self.confirmed - BACKLOG and not method.redelivered
                self.channel.basic_ack(method.delivery_tag)
            self.confirmed += 1


def quiet_queues(site: Site) -> dict[tuple[str, str], list[Line]]:
    names = [(vhost, row["name"]) for vhost in ("/", "shop") for row in site.rows("list_queues", "-p", vhost, "name")]
    return {(vhost, name): site.export(name, vhost) for vhost, name in names if not name.startswith(("busy-", fan_out.PREFIX))}


def seen_by_clients(site: Site) -> dict[str, Any]:
    definitions = json.loads(site.http("GET", "definitions"))
    seen = {name: definitions[name] for name in ("users", "vhosts", "permissions", "policies", "queues", "exchanges", "bindings")}
    seen |= {name: site.drain(name) for name in ("classic", "quorum", "mirrored", "dead", "delayed", contents.ODD_NAME)}
    return seen | {"events": asyncio.run(contents.read_events(site))}


def test_a_cluster_is_backed_up_under_load(site: Site) -> None:
    contents.fill(site)
    fan_out.fill(site)
    for queue in declare_on_second_node(site):
        site.channel.queue_delete(queue)
    lines, load, backup = quiet_queues(site), Load(site), site.files / "backup"
    for name in ("held-local", "held-classic", "held-quorum"):
        assert [line["state"] for line in lines["/", name]] == ["unacknowledged", "ready", "ready"]
    assert lines["/", "trimmed"][0]["offset"] > 0
    assert [name for (_, name), found in lines.items() if not found] == ["mqtt-subscription-workerqos1", "unwritten"]
    with ThreadPoolExecutor() as pool:
        running = pool.submit(load.run)
        try:
            assert eventually(lambda: load.confirmed > BACKLOG, WAIT)
            confirmed = load.confirmed
            site.run("backup", "create", backup, "--rate", 30, says="Copied")
        finally:
            load.stop.set()
        running.result()
    site.run("backup", "verify", backup, says="Verified")
    assert all(path.stat().st_mode & 0o077 == 0 for path in [backup, *backup.iterdir()])
    for name, found in quiet_queues(site).items():
        same(found, lines[name])
    (site.files / "expected").write_bytes(pickle.dumps((lines, seen_by_clients(site), confirmed)))
    back_up_without_a_node(site)


def declare_on_second_node(site: Site) -> list[str]:
    """Queues with a dead-letter exchange that no other node has, named as a warning names their kinds."""
    kinds = {"replicated queue": {"x-queue-type": "quorum", "x-quorum-initial-group-size": 1}, "classic queue": {"x-queue-type": "classic"}}
    site.keep_one_copy("lone", "^classic queue$", node=1)
    channel = site.connect(1)
    for name, arguments in kinds.items():
        channel.queue_declare(name, durable=True, arguments=arguments | {"x-dead-letter-exchange": "amq.fanout"})
    channel.connection.close()
    return list(kinds)


def back_up_without_a_node(site: Site) -> None:
    """The second node has the classic queue of the virtual host `shop` to itself."""
    lone_queues = declare_on_second_node(site)
    for queue in ("quorum", "classic"):
        site.channel.queue_delete(queue)
    os.kill(site.nodes[1]["pid"], signal.SIGKILL)
    degraded = site.files / "degraded"
    site.run("backup", "create", degraded, status=UNAVAILABLE, says="--skip-unavailable")
    assert not list(degraded.iterdir())
    site.run("backup", "create", degraded, "--skip-unavailable", status=1, says="lacks the messages of queue 'orders'")
    site.run("backup", "verify", degraded, status=1, says="lacks the messages of queue 'orders'")

    # So far, each deleted queue was seen drained by the first backup, or had most of its nodes among those that run.
    assert "messages to forward" not in (degraded / "manifest.json").read_text()
    for queue in lone_queues:
        site.channel.queue_delete(queue)
    site.run("backup", "create", site.files / "undrained", "--skip-unavailable", status=1)
    for kind in lone_queues:
        site.run("backup", "verify", site.files / "undrained", status=1, says=f"{site.nodes[1]['name']} is down, and a deleted {kind}")


def test_everything_is_restored(site: Site) -> None:
    lines, seen, confirmed = pickle.loads((site.files / "expected").read_bytes())
    site.run("backup", "restore", site.files / "backup", says="Restored")
    site.run("backup", "restore", site.files / "backup", says=" 0 messages")
    restored = quiet_queues(site)
    assert restored.keys() == lines.keys(), restored.keys() ^ lines.keys()
    for name, expected in lines.items():
        same(restored[name], [line | {"state": "ready"} if line.get("state") == "unacknowledged" else line for line in expected])
    for name in ("delayed", "amq.delayed.later", "amq.delayed.amq.topic"):
        # A delay that began again would end later by all the time since its publish.
        assert abs(restored["/", name][-1]["due_at"] - lines["/", name][-1]["due_at"]) < 1000
    for queue, kind in BUSY.items():
        numbers = [int(line["payload"]) for line in site.export(queue)]
        assert numbers == list(range(numbers[0], numbers[-1] + 1)) and numbers[-1] >= confirmed - 1
        assert numbers[0] == 0 if kind == "stream" else BACKLOG <= len(numbers) <= BACKLOG + 2, (queue, len(numbers))
    for name, found in seen_by_clients(site).items():
        assert found == seen[name], (name, [str(pair)[:600] for pair in zip(found, seen[name], strict=False) if pair[0] != pair[1]][:2])
    fan_out.check(site)
    contents.check_mqtt(site)
    contents.check_job_queues(site)
    contents.check_unwritten_stream(site)
    assert site.channel.basic_get("paused")[0] is None
    assert [site.channel.basic_get("groups")[2] for _ in range(2)] == [b"a", None]
    site.publish("trimmed", ["next"])
    assert site.export("trimmed")[-1]["offset"] == 10
