"""Nodes that serve all protocols, and a virtual host for each case."""

import math
import re
import secrets
from collections.abc import Callable
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from typing import Any

import pika
from harness import HOST, nodes, wait
from harness.api import expect

FIRST_PORT = 20_000
# Seconds after which a request or a wait counts as stuck.
TIMEOUT = 90
# Seconds for which a drain or a stop waits for a commit that has begun.
COMMIT_GRACE = 5
# The node on which queues are declared unless a case names another.
HOME = 0
# MQTT sessions that begin on this node get quorum queues. The other nodes give them classic queues.
QUORUM_SESSIONS = 1
# The kinds of classic queues: with the default replicas, with one copy by a policy, and with mirrors by a policy.
CLASSIC_KINDS = ("classic", "single", "mirrored")


def wait_for(what: str, condition: Callable[[], object]) -> None:
    wait.wait_for(what, condition, TIMEOUT, every=0.2)


class Node(nodes.Node):
    def __init__(self, cluster: Cluster, index: int) -> None:
        name = f"w{index}@localhost"
        ports = nodes.consecutive_ports(cluster.first_port, index)
        super().__init__(cluster.binary, name, cluster.directory / name, secret=cluster.secret, **ports)
        self.mqtt, self.stomp, self.stream, self.metrics = (self.amqp + offset for offset in (100, 200, 300, 400))
        self.set_plugins("management", "prometheus", "mqtt", "stomp", "stream")

    def api(self, method: str, path: str, body: object = None, **options: Any) -> Any:
        return super().api(method, path, body, timeout=TIMEOUT, **options)

    def metric(self, name: str) -> int:
        """The sum of the metric's series."""
        page = expect(self.metrics, "GET", "/metrics", login="", timeout=TIMEOUT).text
        return sum(map(int, re.findall(rf"^{name}\b.* (\d+)$", page, re.MULTILINE)))

    def accepts_clients(self) -> bool:
        return self.listens(self.amqp)

    def log(self) -> list[str]:
        return self.console().splitlines()

    def times_of(self, message: str) -> list[float]:
        """The Unix times at which the node has logged this message."""
        return [datetime.fromisoformat(line.partition(" [")[0]).timestamp() for line in self.log() if message in line]

    def boots(self) -> list[float]:
        return self.times_of("Server startup complete")

    def was_restarting(self, start: float, end: float) -> bool:
        """Whether some moment from `start` to `end` lies in the node's turn of a rolling restart."""
        turns = [time for time in self.times_of("restarting with the installed binary") if time <= end]
        return bool(turns) and start <= min((time for time in self.boots() if time > turns[-1]), default=math.inf)


class Cluster(ExitStack):
    """Kills its nodes when it is closed."""

    def __init__(self, binary: Path, directory: Path, first_port: int = FIRST_PORT) -> None:
        super().__init__()
        self.binary = str(binary)
        self.directory = directory
        self.first_port = first_port
        self.secret = secrets.token_hex()
        self.nodes: list[Node] = []
        # Further lines of configuration, by the node's index.
        self.extra_settings: dict[int, list[str]] = {}

    def grow_to(self, size: int) -> None:
        added = [Node(self, index) for index in range(len(self.nodes), size)]
        self.nodes += added
        for node in added:
            self.configure(node)
            self.callback(node.close)
        self.start(*added)

    def start(self, *stopped: Node) -> None:
        nodes.start_all(stopped)
        for node in stopped:
            node.run("ctl", "await_startup")
        for node in self.nodes:
            node.run("ctl", "await_online_nodes", str(len(self.nodes)))

    def configure(self, node: Node) -> None:
        index = self.nodes.index(node)
        node.configure(
            *nodes.node_list(self.nodes),
            f"mqtt.listeners.tcp.1 = {HOST}:{node.mqtt}",
            f"stomp.listeners.tcp.1 = {HOST}:{node.stomp}",
            f"stream.listeners.tcp.1 = {HOST}:{node.stream}",
            f"prometheus.tcp.ip = {HOST}",
            f"prometheus.tcp.port = {node.metrics}",
            # No client can choose the type of its session's queue, so one node differs for the cases that need this type.
            *(["mqtt.durable_queue_type = quorum"] if index == QUORUM_SESSIONS else []),
            *self.extra_settings.get(index, []),
        )


class Vhost:
    """A new virtual host. Its policies apply to the classic queues that have `mirrored` or `single` in their names."""

    def __init__(self, cluster: Cluster) -> None:
        self.nodes = cluster.nodes
        self.name = secrets.token_hex(4)
        # No case stops this node, except in a rolling restart.
        self.api = self.nodes[2].api
        self.api("PUT", f"vhosts/{self.name}", {})
        self.api("PUT", f"permissions/{self.name}/guest", dict.fromkeys(("configure", "write", "read"), ".*"))
        one_copy = {"ha-mode": "exactly", "ha-params": 1}
        self.api("PUT", f"policies/{self.name}/one-copy", {"pattern": "single", "definition": one_copy})
        mirrors = {"ha-mode": "exactly", "ha-params": 3, "ha-sync-mode": "automatic"}
        self.api("PUT", f"policies/{self.name}/mirrors", {"pattern": "mirrored", "definition": mirrors})
        # Changes are applied in order, so a node that lists the last policy also admits the user.
        wait_for("the virtual host", lambda: all(self.is_known_to(node) for node in self.nodes))

    def is_known_to(self, node: Node) -> bool:
        return any((policy["vhost"], policy["name"]) == (self.name, "mirrors") for policy in node.api("GET", "policies"))

    def connect(self, node: int) -> pika.BlockingConnection:
        parameters = pika.ConnectionParameters(HOST, self.nodes[node].amqp, self.name, heartbeat=0, stack_timeout=TIMEOUT)
        return pika.BlockingConnection(parameters)

    def declare(self, queue: str, kind: str, node: int = HOME, arguments: dict[str, str] | None = None) -> None:
        """Declares a durable queue that `node` holds or leads."""
        assert all((word in queue) == (kind == word) for word in ("mirrored", "single"))
        typed = {"x-queue-type": "classic" if kind in CLASSIC_KINDS else kind, **(arguments or {})}
        with self.connect(node) as connection:
            connection.channel().queue_declare(queue, durable=True, arguments=typed)

    def queues(self) -> dict[str, dict[str, Any]]:
        return {row["name"]: row for row in self.api("GET", f"queues/{self.name}")}

    def delete(self) -> None:
        self.api("DELETE", f"vhosts/{self.name}")
