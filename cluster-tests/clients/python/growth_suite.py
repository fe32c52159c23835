"""Runs rows of the table in growth/rows.py on a small node: at a tenth of their size, at their size, and until the node refuses."""

import argparse
import json
import resource
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple

import scenario
from growth.amqp import Amqp
from growth.node import MIB, Node, Refused, report
from growth.rows import ROWS, Row, connect_mqtt, until
from pika import spec
from scenario import Scenario

# Ten times the objects may cost so many times the work.
MAX_RATIO = 15
# Allocations a second of an idle node's timers. A step that a loaded machine draws out is not charged for them.
IDLE_RATE = 1000
# What may stay allocated after a row, outside the caches of the budget.
RESIDUE = 24 * MIB


class Work(NamedTuple):
    allocations: int
    processor_seconds: float
    elapsed_seconds: float


def outside_caches(node: Node) -> int:
    memory = node.memory()
    caches = ("log_store", "classic_cache", "entry_cache", "log_tails")
    return memory["total"]["allocated"] - memory["metadata_store_ets"] - sum(memory["budget"][name]["used"] for name in caches)


def accepts_objects(node: Node) -> bool:
    with node, suppress(Refused):
        client = Amqp(node, 1)
        client.delete(client.queues(1))
        return True
    return False


def clean_up(run: Scenario, node: Node, name: str, before: int) -> None:
    """Ends the row's connections and objects, and checks that their memory returns."""
    node.close()
    # Until the node has seen them end, it may refuse another.
    until(lambda: not node.api("GET", "connections?columns=name"))
    with node:
        client = Amqp(node)
        client.delete([queue["name"] for queue in node.api("GET", "queues?columns=name") if queue["name"][0] in "qt"])
        made = [exchange["name"] for exchange in node.api("GET", "exchanges?columns=name") if exchange["name"].startswith("e")]
        client.all(spec.Exchange.Delete(exchange=exchange) for exchange in made)
    peak = node.take_peak()
    report(f"{name}: peak {peak // MIB} MiB")
    run.check(f"{name} stays within the node's memory", peak < run.options.total * MIB, f"{peak // MIB} MiB")
    returned = scenario.eventually(lambda: outside_caches(node) < before + RESIDUE, 30, every=0.3)
    run.check(f"the memory of {name} returns", returned, json.dumps(node.memory()))
    run.check(f"objects are accepted after {name}", scenario.eventually(lambda: accepts_objects(node), 30, every=0.2))


def measure(run: Scenario, node: Node, name: str, row: Row, count: int) -> dict[str, Work]:
    """The work of each step."""
    before, work = outside_caches(node), {}
    began, allocations, seconds = time.monotonic(), node.memory()["total"]["allocations"], node.processor_seconds()
    for step in row.grow(node, count, ""):
        ended, memory = node.processor_seconds(), node.memory()
        work[step] = Work(memory["total"]["allocations"] - allocations, ended - seconds, time.monotonic() - began)
        share = 100 * memory["objects"]["unaccounted"] / memory["total"]["allocated"]
        report(f"{name} x{count} {step}: {(outside_caches(node) - before) // count} bytes each, {share:.0f} % unaccounted")
        began, allocations, seconds = time.monotonic(), node.memory()["total"]["allocations"], node.processor_seconds()
    clean_up(run, node, f"{name} x{count}", before)
    return work


def flood(run: Scenario, node: Node, name: str, row: Row) -> None:
    before, refusal = outside_caches(node), "none"
    try:
        list(row.grow(node, 100_000, "p" * 30_000))
    except Refused as refused:
        refusal = str(refused)
    run.check(f"a flood of {name} is refused for lack of memory", "memory" in refusal, refusal)
    clean_up(run, node, f"a flood of {name}", before)


def check_limit_under_concurrency(run: Scenario, node: Node) -> None:
    def declare(number: int) -> int:
        with suppress(Refused):
            clients[number].call(spec.Queue.Declare(queue=f"q{number}", durable=True))
            return 1
        return 0

    def store(number: int) -> int:
        with suppress(Refused):
            connect_mqtt(node, f"device{number}", SessionExpiryInterval=5)
            return 1
        return 0

    node.api("PUT", "vhost-limits/%2F/max-queues", {"value": 5})
    with node, ThreadPoolExecutor(40) as pool:
        clients = [Amqp(node, 1) for _ in range(40)]
        run.equal("queues declared at once under a limit of 5", sum(pool.map(declare, range(40))), 5)
        run.equal("sessions stored at once under that limit", sum(pool.map(store, range(40))), 5)
    node.api("DELETE", "vhost-limits/%2F/max-queues")


def main(run: Scenario) -> None:
    # A flood of connections takes a few thousand sockets.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    node = Node(json.loads(run.options.node))
    names = [name for name in ROWS if name.startswith(tuple(run.options.rows.split(",")))]
    for name, row in ((name, ROWS[name]) for name in names):
        count = row.count * run.options.scale
        small, large = (measure(run, node, name, row, size) for size in (count // 10, count))
        for step, (allocations, seconds, elapsed) in large.items():
            tenth = small[step]
            # Processor time also shows searches that allocate nothing, but it is too noisy to assert.
            report(f"{name} {step}: allocations {tenth.allocations} -> {allocations}, seconds {tenth.processor_seconds:.2f} -> {seconds:.2f}")
            run.check(f"{name}: {step} takes linear work", allocations - IDLE_RATE * elapsed <= MAX_RATIO * tenth.allocations)
        if row.floods:
            flood(run, node, name, row)
    if "limits" in run.options.rows:
        check_limit_under_concurrency(run, node)
    run.check("something was checked", run.passed)


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--node", required=True, help="its process id and its ports, as JSON")
    parser.add_argument("--total", type=int, required=True, help="its memory in MiB")
    parser.add_argument("--rows", required=True, help="beginnings of the rows' names, or `limits`")
    parser.add_argument("--scale", type=int, default=1)


if __name__ == "__main__":
    scenario.run("growth", main, arguments)
