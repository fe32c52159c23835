"""Three nodes of Warren or RabbitMQ on loopback, and what they cost their disks."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import harness.nodes
from harness import HOST
from harness.nodes import BLOCK, SECRET, consecutive_ports, node_list, running

NODES = 3


class Node(harness.nodes.Node):
    def __init__(self, binary: str | Path, directory: Path, first_port: int, index: int) -> None:
        name = f"drill{index}@localhost"
        super().__init__(binary, name, directory / name, **consecutive_ports(first_port, index))
        self.set_plugins("management")

    def written_bytes(self) -> int:
        """What this process and the node's earlier ones have written to files, in whole pages."""
        counters = dict(line.split(": ") for line in Path(f"/proc/{self.pid()}/io").read_text().splitlines())
        return self.written_before + int(counters["write_bytes"])

    def disk_bytes(self) -> int:
        """A file with several links counts once."""
        blocks = {}
        for folder, _, names in os.walk(self.data):
            for name in names:
                with suppress(FileNotFoundError):
                    stat = Path(folder, name).lstat()
                    blocks[stat.st_ino] = stat.st_blocks
        return sum(blocks.values()) * BLOCK


class RabbitNode(Node):
    # Use a new process group: a script starts Erlang, and `close` must kill both processes.
    process_group = 0

    def __init__(self, prefix: Path, directory: Path, first_port: int, index: int) -> None:
        super().__init__("rabbitmq-server", directory, first_port, index)
        self.server = [self.binary]
        self.environment |= {
            # Erlang reads its cookie from the home directory.
            "HOME": str(directory),
            "PATH": f"{prefix}/lib/rabbitmq/sbin:{prefix}/lib/rabbitmq/bin:{prefix}/bin:{os.environ['PATH']}",
            "ERL_EPMD_ADDRESS": HOST,
            "ERL_EPMD_PORT": str(first_port + 3 * NODES),
            # The command line tools and peer discovery listen too.
            "ERL_FLAGS": "-kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_CONF_ENV_FILE": os.devnull,
            "RABBITMQ_CONFIG_FILE": str(self.config),
            "RABBITMQ_DIST_PORT": str(self.peer),
            "RABBITMQ_LOG_BASE": str(self.home),
            "RABBITMQ_MNESIA_BASE": str(self.data),
            "RABBITMQ_NODENAME": self.name,
            "RABBITMQ_PID_FILE": str(self.home / "pid"),
            "RABBITMQ_PLUGINS_EXPAND_DIR": str(self.home / "expanded"),
        }

    def peer_settings(self) -> list[str]:
        return [f"distribution.listener.interface = {HOST}"]

    def seed(self) -> str:
        return self.name

    def command(self, tool: str) -> list[str]:
        return ["rabbitmqctl" if tool == "ctl" else f"rabbitmq-{tool}", "-q", "-n", self.name]

    def pid(self) -> int:
        """That of Erlang, which the started script waits for."""
        return int((self.home / "pid").read_text())

    def close(self) -> None:
        if self.process:
            os.killpg(self.process.pid, signal.SIGKILL)
        super().close()


@contextmanager
def cluster(nodes: list[Node], *settings: str) -> Iterator[list[Node]]:
    for node in nodes:
        node.configure(*node_list(nodes), *settings)
    with running(nodes):
        nodes[0].run("ctl", "await_online_nodes", NODES)
        yield nodes


@contextmanager
def warren(binary: Path, directory: Path, first_port: int, *settings: str) -> Iterator[list[Node]]:
    with cluster([Node(binary, directory, first_port, index) for index in range(NODES)], *settings) as nodes:
        yield nodes


@contextmanager
def rabbitmq(prefix: Path, directory: Path, first_port: int) -> Iterator[list[Node]]:
    nodes: list[Node] = [RabbitNode(prefix, directory, first_port, index) for index in range(NODES)]
    cookie = directory / ".erlang.cookie"
    cookie.touch(0o600)
    cookie.write_text(SECRET)

    # A node would start it as a daemon, which outlives the drill.
    with subprocess.Popen(["epmd"], env=nodes[0].environment) as epmd:
        try:
            with cluster(nodes):
                yield nodes
        finally:
            epmd.kill()
