"""Three nodes of Warren or RabbitMQ on the modelled hardware. Nodes are counted from 0."""

import json
import os
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pika
from hardware import Disk, cloud, run
from harness.ctl import run_ctl
from harness.nodes import Node, node_list, start_all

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
    words = ["--node", names[0], "metadata_store_status", "--formatter", "json"]
    status = run_ctl(diagnostics, *words, environment=environment, timeout=START_SECONDS).stdout
    # RabbitMQ prints each row as a list of pairs.
    for row in map(dict, json.loads(status)):
        if row["Raft State"] == "leader":
            return names.index(row["Node Name"])
    raise RuntimeError("the metadata has no leader")


class Warren:
    def __init__(self, binary: Path, options: Sequence[str], directory: Path, disks: list[Disk]) -> None:
        self.disks = disks
        self.nodes = [
            Node(binary, f"n{n}@127.0.0.1", directory / f"home{n}", amqp=AMQP_PORTS[n], peer=PEER_PORTS[n], data=disks[n].directory)
            for n in NODES
        ]
        for node in self.nodes:
            node.configure(*node_list(self.nodes))
            node.server += options

    def start(self, nodes: Sequence[int]) -> None:
        """Returns when these nodes serve clients."""
        start_all([self.nodes[node] for node in nodes], START_SECONDS)

    def metadata_leader(self) -> int:
        first = self.nodes[0]
        return find_metadata_leader([first.binary, "diagnostics"], first.environment, [node.name for node in self.nodes])

    def keep_on_one_node(self, pattern: str) -> None:
        """Gives the classic queues whose names match one copy instead of the default three."""
        one_copy = json.dumps({"ha-mode": "exactly", "ha-params": 1})
        self.nodes[0].run("ctl", "set_policy", "one-copy", pattern, one_copy)

    def power_off(self) -> None:
        # The nodes are killed first, so that none sees an error that a real power loss would not show it.
        for node in self.nodes:
            if node.process:
                node.process.kill()
        for disk in self.disks:
            disk.turn_off()
        for node in self.nodes:
            node.close()

    def print_logs(self) -> None:
        for node in self.nodes:
            print(f"== {node.name}", *node.console().splitlines()[-30:], sep="\n", file=sys.stderr)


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
        cluster = Warren(binary.resolve(), options, Path(directory), disks)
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
