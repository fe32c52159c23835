"""Enables khepri_db on a cluster on the legacy store while clients declare, bind, publish and delete.

No call may fail and no client reconnects. Afterwards the definitions must equal what the clients did.
"""

import argparse
import json
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from harness.ctl import run_ctl
from harness.wait import eventually
from scenario import Scenario, run

# Queue, routing key and the value of the argument "variant".
Binding = tuple[str, str, int | None]
PREFIX = "load."


def ctl(scenario: Scenario, *arguments: str, show: bool = False) -> str:
    """Runs `warren ctl` against the first node."""
    command = [scenario.options.warren, "ctl", "--data-dir", scenario.options.data_dir, "-n", "w1@localhost"]
    return run_ctl(command, *arguments, show=show).stdout


class Client:
    """One connection, the objects that it left, and the start and duration of each call."""

    def __init__(self, scenario: Scenario, number: int) -> None:
        self.number = number
        self.channel = scenario.connect(number, heartbeat=0).channel()
        self.channel.confirm_delivery()
        self.queues: set[str] = set()
        self.bindings: set[Binding] = set()
        self.calls: list[tuple[float, float]] = []
        self.cycles = 0

    def timed(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        started = time.monotonic()
        result = method(*arguments, **options)
        self.calls.append((started, time.monotonic() - started))
        return result

    def work(self, stop: threading.Event) -> None:
        channel = self.channel
        while not stop.is_set():
            # Three of four cycles create and delete the same queue; the fourth leaves one.
            keep = self.cycles % 4 == 0
            queue = f"{PREFIX}{self.number}.{self.cycles if keep else 'toggled'}"
            self.timed(channel.queue_declare, queue, durable=True)
            for variant in (1, 2):
                self.timed(channel.queue_bind, queue, "amq.topic", queue, {"variant": variant})
            self.timed(channel.queue_unbind, queue, "amq.topic", queue, {"variant": 1})
            self.timed(channel.basic_publish, "amq.topic", queue, b"body", mandatory=True)
            if keep:
                self.queues.add(queue)
                self.bindings.add((queue, queue, 2))
            elif (count := self.timed(channel.queue_delete, queue).method.message_count) != 1:
                raise AssertionError(f"{queue} held {count} messages instead of 1")
            self.cycles += 1


def add_users(scenario: Scenario, stop: threading.Event) -> set[str]:
    users: set[str] = set()
    while not stop.wait(0.2):
        name = f"{PREFIX}{len(users)}"
        ctl(scenario, "add_user", name, "secret")
        users.add(name)
    return users


def preload(scenario: Scenario, file: Path) -> tuple[set[str], set[Binding]]:
    queues = [f"{PREFIX}idle.{n}" for n in range(scenario.options.queues)]
    bindings = [(queues[n % len(queues)], f"region.{n % 100}.{n}", None) for n in range(scenario.options.bindings)]
    binding = {"vhost": "/", "source": "amq.topic", "destination_type": "queue", "arguments": {}}
    definitions = {
        "queues": [{"vhost": "/", "name": name, "durable": True, "arguments": {}} for name in queues],
        "bindings": [{**binding, "destination": queue, "routing_key": key} for queue, key, _ in bindings],
    }
    file.write_text(json.dumps(definitions))
    ctl(scenario, "import_definitions", str(file), show=True)
    return set(queues), set(bindings)


def migrate_under_load(scenario: Scenario, clients: list[Client]) -> set[str]:
    """Returns the users that were added meanwhile."""
    stop = threading.Event()
    with ThreadPoolExecutor(len(clients) + 1) as pool:
        workers = [pool.submit(client.work, stop) for client in clients]
        users = pool.submit(add_users, scenario, stop)

        def await_cycles(count: int) -> None:
            goals = [(client, worker, client.cycles + count) for client, worker in zip(clients, workers, strict=True)]
            reached = eventually(lambda: all(c.cycles >= goal or worker.done() for c, worker, goal in goals), 120)
            scenario.check("clients make progress", reached)

        try:
            await_cycles(5)
            started = time.monotonic()
            ctl(scenario, "enable_feature_flag", "khepri_db", show=True)
            scenario.facts["migration_s"] = round(time.monotonic() - started, 2)
            await_cycles(5)
        finally:
            stop.set()
        for worker in workers:
            worker.result()
    calls = [call for client in clients for call in client.calls]
    scenario.facts.update(
        calls=len(calls),
        slowest_before_ms=round(1000 * max((took for at, took in calls if at + took < started), default=0)),
        slowest_ms=round(1000 * max((took for at, took in calls if at + took >= started), default=0)),
    )
    return users.result()


def main(scenario: Scenario) -> None:
    def status() -> dict[str, Any]:
        return json.loads(ctl(scenario, "migration_status", "--formatter", "json"))

    scenario.equal("the store before", status()["store"], "legacy")
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "definitions.json")
        queues, bindings = preload(scenario, file)
        clients = [Client(scenario, number) for number in range(scenario.options.clients)]
        users = migrate_under_load(scenario, clients)
        ctl(scenario, "export_definitions", str(file))
        exported = json.loads(file.read_text())
    final = status()
    scenario.equal("the store after", final["store"], "raft")

    for kind, expected in [("queues", queues.union(*(client.queues for client in clients))), ("users", users)]:
        names = {item["name"] for item in exported[kind] if item["name"].startswith(PREFIX)}
        scenario.equal(f"differing {kind}", names ^ expected, set())
    found = {(b["destination"], b["routing_key"], b["arguments"].get("variant")) for b in exported["bindings"]}
    scenario.equal("differing bindings", found ^ bindings.union(*(client.bindings for client in clients)), set())
    counts = {c.channel.queue_declare(queue, passive=True).method.message_count for c in clients for queue in c.queues}
    scenario.check("each remaining queue holds its message", counts <= {1}, counts)

    facts = scenario.facts
    facts.update(rows=final["rows_total"], frozen_ms=final["frozen_ms"])
    print(
        f"\nTotal time:          {facts['migration_s']} s for {facts['rows']} rows\n"
        f"Writes frozen:       {facts['frozen_ms']} ms\n"
        f"Slowest client call: {facts['slowest_ms']} ms ({facts['slowest_before_ms']} ms before the migration)\n"
        f"Client calls:        {facts['calls']}, none failed\n",
        file=sys.stderr,
    )


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--warren", required=True, help="the warren binary")
    parser.add_argument("--data-dir", required=True, help="the data directory of w1@localhost")
    for name in ("queues", "bindings", "clients"):
        parser.add_argument(f"--{name}", type=int, required=True)


if __name__ == "__main__":
    run("online_migration", main, arguments)
