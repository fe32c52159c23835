"""Three nodes of Warren or RabbitMQ on the modelled hardware. Nodes are counted from 0."""

import json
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
EPMD_PORT = 15710
START_SECONDS = 120
RABBITMQ_SH = Path(__file__).resolve().parents[2] / "tools/rabbitmq.sh"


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


def delete(node: int, queues: list[str]) -> None:
    with connect(node) as connection:
        channel = connection.channel()
        for queue in queues:
            channel.queue_delete(queue)


def find_metadata_leader(diagnostics: list[str], environment: dict[str, str], names: list[str]) -> int:
    """Runs a broker's diagnostics tool, and returns the leader's position among the node names."""
    command = [*diagnostics, "--node", names[0], "metadata_store_status", "--formatter", "json"]
    status = subprocess.check_output(command, env=environment, stdin=subprocess.DEVNULL, timeout=START_SECONDS)
    # RabbitMQ prints each row as a list of pairs.
    for row in map(dict, json.loads(status)):
        if row["Raft State"] == "leader":
            return names.index(row["Node Name"])
    raise RuntimeError("the metadata has no leader")


class Warren:
    def __init__(self, server: list[str], directory: Path, disks: list[Disk]) -> None:
        self.server = server
        self.directory = directory
        self.disks = disks
        self.environment = {"HOME": str(directory), "RABBITMQ_ERLANG_COOKIE": secrets.token_hex()}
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
        with (self.directory / f"n{node}.log").open("a") as log:
            self.processes[node] = subprocess.Popen(command, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    @staticmethod
    def serves(node: int) -> bool:
        try:
            connect(node).close()
        except pika.exceptions.AMQPConnectionError:
            return False
        return True

    def metadata_leader(self) -> int:
        diagnostics = [self.server[0], "diagnostics", "--data-dir", str(self.disks[0].directory)]
        return find_metadata_leader(diagnostics, self.environment, [f"n{node}@127.0.0.1" for node in NODES])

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


class RabbitMQ:
    def __init__(self, directory: Path, disks: list[Disk]) -> None:
        self.directory = directory
        self.disks = disks

    def metadata_leader(self) -> int:
        prefix = run(RABBITMQ_SH, "prefix", "rabbit3").strip()
        # The tool needs the environment in which rabbitmq.sh starts the nodes.
        environment = {
            "PATH": f"{prefix}/lib/rabbitmq/sbin:{prefix}/lib/rabbitmq/bin:{prefix}/bin:{os.environ['PATH']}",
            "HOME": str(self.directory),
            "LC_ALL": "C.UTF-8",
            "ERL_EPMD_PORT": str(EPMD_PORT),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RABBITMQ_CONF_ENV_FILE": os.devnull,
        }
        return find_metadata_leader(["rabbitmq-diagnostics"], environment, [f"bench{node + 1}@localhost" for node in NODES])


Cluster = Warren | RabbitMQ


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
def rabbitmq() -> Iterator[RabbitMQ]:
    """It must be installed already, since the namespace has no route to a registry."""
    with tempfile.TemporaryDirectory() as directory:
        os.environ.update(BENCH_RABBITMQ_DATA=directory, BENCH_RABBITMQ_PORT=str(AMQP_PORTS[0]))
        with cloud([Path(directory, "rabbit3", str(node + 1)) for node in NODES], PEER_PORTS) as disks:
            try:
                run(RABBITMQ_SH, "start", "rabbit3")
                yield RabbitMQ(Path(directory, "rabbit3"), disks)
            finally:
                run(RABBITMQ_SH, "kill", "rabbit3")
