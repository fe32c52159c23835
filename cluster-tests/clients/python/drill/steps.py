"""What the operator does, in commands and routes that both brokers have."""

import json
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from harness import Failed, wait
from harness.api import UnexpectedStatus
from harness.nodes import TIMEOUT

from drill.nodes import NODES, Node, RabbitNode
from drill.traffic import Traffic

MB = 1_000_000
POLL_INTERVAL = 0.5


@dataclass(frozen=True)
class Sizes:
    backlog_mb: float = 2000
    queues: int = 20
    message_bytes: int = 16_384
    mb_per_second: float = 8
    # A node stays down until this much is confirmed, so that it misses as much on a slow machine.
    missed_mb: float = 40


def wait_for(what: str, condition: Callable[[], bool], interval: float = 0.05) -> None:
    wait.wait_for(what, condition, TIMEOUT, interval)


class Drill:
    def __init__(self, nodes: list[Node], sizes: Sizes) -> None:
        self.nodes = nodes
        self.sizes = sizes
        # The node that declares a queue leads it.
        ports = [[nodes[(n + turn) % NODES].amqp for turn in range(NODES)] for n in range(sizes.queues)]
        self.traffic = [Traffic(f"drill-{n}", order, sizes.message_bytes) for n, order in enumerate(ports)]
        # The most that any one node has used since `begin`.
        self.peak_disk_bytes = 0
        self._ended = threading.Event()

    def begin(self) -> None:
        """Builds the backlog and starts the traffic."""
        messages_per_mb = MB / self.sizes.message_bytes / self.sizes.queues
        for traffic in self.traffic:
            traffic.fill(round(self.sizes.backlog_mb * messages_per_mb))
        wait_for("the backlog", lambda: all(traffic.is_idle() for traffic in self.traffic))
        self.await_current(self.nodes[0])

        for traffic in self.traffic:
            traffic.start(self.sizes.mb_per_second * messages_per_mb)
        threading.Thread(target=self._watch_disks, daemon=True).start()

    def take_down(self, node: Node, how: signal.Signals = signal.SIGTERM) -> None:
        node.stop(how)
        goal = self.confirmed_bytes() + self.sizes.missed_mb * MB
        wait_for(f"traffic without {node.name}", lambda: self.confirmed_bytes() >= goal)

    def bring_back(self, node: Node) -> float:
        """Returns the seconds from its start until all replicas are current."""
        began = time.monotonic()
        node.start()
        node.await_listeners()
        self.await_current(node)
        return time.monotonic() - began

    def replace(self, node: Node) -> float:
        """Loses a node with its disk. Returns the seconds from its successor's start until all replicas are current."""
        survivor = next(other for other in self.nodes if other is not node)
        self.take_down(node, signal.SIGKILL)
        node.wipe()
        survivor.run("ctl", "forget_cluster_node", node.name)

        def has_grown() -> bool:
            try:
                survivor.run("queues", "grow", node.name, "all")
            except Failed as error:
                # The command fails when a busy queue is slow to reply, and an operator would repeat it.
                if not isinstance(survivor, RabbitNode) and "failed for" not in str(error):
                    raise

            # RabbitMQ's command can succeed although it has failed for some queues.
            return all(len(members(survivor, traffic.queue)) == NODES for traffic in self.traffic)

        def is_seen() -> bool:
            return node.name in json.loads(survivor.run("ctl", "cluster_status", "--formatter", "json"))["running_nodes"]

        began = time.monotonic()
        node.start()
        node.await_listeners()
        # A new node can serve clients before each of the others has connected to it.
        wait_for(f"{survivor.name} to see {node.name}", is_seen, POLL_INTERVAL)
        wait_for("the new replicas", has_grown, POLL_INTERVAL)
        self.await_current(survivor)
        return time.monotonic() - began

    def end(self) -> None:
        self._ended.set()
        for traffic in self.traffic:
            traffic.stopping.set()
        for traffic in self.traffic:
            wait_for(f"the last confirm of {traffic.queue}", traffic.is_idle)
            wait_for(f"all confirmed messages of {traffic.queue}", traffic.is_accounted_for, POLL_INTERVAL)

    def confirmed_bytes(self) -> int:
        return sum(traffic.confirmed for traffic in self.traffic) * self.sizes.message_bytes

    def await_current(self, asked: Node) -> None:
        """Under load a follower always trails. It is current if it votes and has applied what was committed one poll ago."""
        committed: dict[str, int] = {}

        def are_current() -> bool:
            for node in self.nodes:
                node.check_alive()
            current = 0
            for queue in (traffic.queue for traffic in self.traffic):
                voters = [row for row in members(asked, queue) if row.get("Membership") == "voter"]
                if (goal := committed.pop(queue, None)) is not None:
                    current += sum(row["Last Applied"] >= goal for row in voters)
                committed.update((queue, row["Commit Index"]) for row in voters if row["Raft State"] == "leader")
            return current == NODES * len(self.traffic)

        wait_for("all replicas to be current", are_current, POLL_INTERVAL)

    def _watch_disks(self) -> None:
        while not self._ended.wait(POLL_INTERVAL):
            self.peak_disk_bytes = max(self.peak_disk_bytes, *(node.disk_bytes() for node in self.nodes))


def members(node: Node, queue: str) -> list[dict[str, Any]]:
    """Empty if the node cannot tell."""
    with suppress(OSError, UnexpectedStatus):
        return list(node.api("GET", f"queues/quorum/%2F/{queue}/status", status=200))
    return []
