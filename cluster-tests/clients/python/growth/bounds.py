"""Runs rows of the table in growth/rows.py on a small node: at a tenth of their size, at their size, and until the node refuses."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple

import pytest
from harness.wait import eventually
from pika import spec
from scenario import Scenario

from growth.amqp import Amqp
from growth.node import MIB, Node, Refused, report
from growth.rows import ROWS, Row, Steps, connect_mqtt, until

# Ten times the objects cost 10 times the work if a step is linear, and 100 times if it is quadratic. How much a node batches
# depends on the host's speed, and moves the ratio by a factor of two. So the bound is the geometric mean.
MAX_RATIO = 32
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
    returned = eventually(lambda: outside_caches(node) < before + RESIDUE, 30, every=0.3)
    run.check(f"the memory of {name} returns", returned, json.dumps(node.memory()))
    run.check(f"objects are accepted after {name}", eventually(lambda: accepts_objects(node), 30, every=0.2))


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


def superlinear_steps(run: Scenario, node: Node, name: str, row: Row, count: int) -> list[str]:
    """Runs a row at a tenth of `count` and at `count`, and names the steps whose work grows too fast."""
    small, large = (measure(run, node, name, row, size) for size in (count // 10, count))

    steps = []
    for step, (allocations, seconds, elapsed) in large.items():
        tenth = small[step]
        # Processor time also shows searches that allocate nothing, but it is too noisy to assert.
        report(f"{name} {step}: allocations {tenth.allocations} -> {allocations}, seconds {tenth.processor_seconds:.2f} -> {seconds:.2f}")
        if allocations - IDLE_RATE * elapsed > MAX_RATIO * tenth.allocations:
            steps.append(step)
    return steps


def flood(run: Scenario, node: Node, name: str, row: Row) -> None:
    before, refusal = outside_caches(node), "none"
    try:
        list(row.grow(node, 100_000, "p" * 30_000))
    except Refused as refused:
        refusal = str(refused)
    run.check(f"a flood of {name} is refused for lack of memory", "memory" in refusal, refusal)
    clean_up(run, node, f"a flood of {name}", before)


@pytest.mark.parametrize("name", ROWS)
def test_work_is_linear_and_memory_returns(scenario: Scenario, node: Node, name: str) -> None:
    row = ROWS[name]
    scale = scenario.options.scale
    count = row.quick_count if scale == 1 and row.quick_count else row.count * scale
    scenario.equal(f"the steps of {name} that take more than linear work", superlinear_steps(scenario, node, name, row, count), [])
    if row.floods and (row.quick_flood or scale > 1):
        flood(scenario, node, name, row)


def test_a_quadratic_step_is_found(scenario: Scenario, node: Node) -> None:
    def list_all_for_each(node: Node, count: int, _: str) -> Steps:
        names = Amqp(node).queues(count)
        yield "declare"
        for _name in names:
            node.api("GET", "bindings")
        yield "list"

    control = Row(list_all_for_each, 500)
    scenario.equal("the quadratic steps", superlinear_steps(scenario, node, "control", control, control.count), ["list"])


def test_limits_hold_under_concurrency(scenario: Scenario, node: Node) -> None:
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
        scenario.equal("queues declared at once under a limit of 5", sum(pool.map(declare, range(40))), 5)
        scenario.equal("sessions stored at once under that limit", sum(pool.map(store, range(40))), 5)
    node.api("DELETE", "vhost-limits/%2F/max-queues")
