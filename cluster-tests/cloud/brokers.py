"""Three nodes of Warren or RabbitMQ on the modelled hardware. Nodes are counted from 0."""

import os
import secrets
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pika
from hardware import Disk, cloud, run

NODES = (0, 1, 2)
# Those of rabbitmq.sh. The network namespace is new, so they are free.
AMQP_PORTS = [15701, 15702, 15703]
PEER_PORTS = [15711, 15712, 15713]
START_SECONDS = 120


def uri(node: int) -> str:
    return f"amqp://guest:guest@127.0.0.1:{AMQP_PORTS[node]}/%2f"


def connect(node: int) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.URLParameters(uri(node)))


def declare(queues: list[str]) -> None:
    """Declares quorum queues through the nodes in turn. The node that declares a queue leads it."""
    for node in NODES:
        with connect(node) as connection:
            channel = connection.channel()
            for queue in queues[node :: len(NODES)]:
                channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})


class Warren:
    def __init__(self, server: list[str], directory: Path, disks: list[Disk]) -> None:
        self.server = server
        self.directory = directory
        self.disks = disks
        self.secret = secrets.token_hex()
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, nodes: Sequence[int]) -> None:
        """Returns when these nodes serve clients."""
        for node in nodes:
            self.spawn(node)

        deadline = time.monotonic() + START_SECONDS
        for node in nodes:
            while not self.serves(node):
                if self.processes[node].poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"node {node} did not start")
                time.sleep(0.1)

    def spawn(self, node: int) -> None:
        lines = [
            f"listeners.tcp.1 = 127.0.0.1:{AMQP_PORTS[node]}",
            "peer.ip = 127.0.0.1",
            f"peer.port = {PEER_PORTS[node]}",
            *(f"cluster_formation.classic_config.nodes.{peer + 1} = n{peer}@127.0.0.1:{PEER_PORTS[peer]}" for peer in NODES),
        ]
        config = self.directory / f"n{node}.conf"
        config.write_text("\n".join(lines))

        command = [*self.server, "--config", config, "--data-dir", self.disks[node].directory, "--node", f"n{node}@127.0.0.1"]
        environment = {"HOME": str(self.directory), "RABBITMQ_ERLANG_COOKIE": self.secret}
        with (self.directory / f"n{node}.log").open("a") as log:
            self.processes[node] = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    @staticmethod
    def serves(node: int) -> bool:
        try:
            connect(node).close()
        except pika.exceptions.AMQPConnectionError:
            return False
        return True

    def power_off(self) -> None:
        # The nodes are killed first, so that none sees an error that a real power loss would not show it.
        for process in self.processes.values():
            process.kill()
        for disk in self.disks:
            disk.turn_off()
        for process in self.processes.values():
            process.wait()

    def print_logs(self) -> None:
        for log in sorted(self.directory.glob("*.log")):
            print(f"== {log.name}", *log.read_text(errors="replace").splitlines()[-30:], sep="\n", file=sys.stderr)


@contextmanager
def warren(binary: Path, options: Sequence[str] = ()) -> Iterator[Warren]:
    with tempfile.TemporaryDirectory() as directory, cloud([Path(directory, f"n{node}") for node in NODES], PEER_PORTS) as disks:
        cluster = Warren([str(binary.resolve()), "server", *options], Path(directory), disks)
        try:
            cluster.start(NODES)
            yield cluster
        except Exception:
            cluster.print_logs()
            raise
        finally:
            cluster.power_off()


@contextmanager
def rabbitmq() -> Iterator[list[Disk]]:
    """It must be installed already, since the namespace has no route to a registry."""
    script = Path(__file__).resolve().parents[1] / "setup/rabbitmq.sh"
    with tempfile.TemporaryDirectory() as directory:
        os.environ.update(BENCH_RABBITMQ_DATA=directory, BENCH_RABBITMQ_PORT=str(AMQP_PORTS[0]))
        with cloud([Path(directory, "rabbit3", str(node + 1)) for node in NODES], PEER_PORTS) as disks:
            try:
                run(script, "start", "rabbit3")
                yield disks
            finally:
                run(script, "kill", "rabbit3")
