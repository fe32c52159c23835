"""Three nodes of Warren or RabbitMQ on loopback, and what they cost their disks."""

import os
import secrets
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from scenario import HOST, eventually

NODES = 3
# Seconds after which any step counts as stuck.
TIMEOUT = 600
BLOCK = 512


class DrillFailed(Exception):
    """A step did not end, or ended badly."""


class Node:
    """Takes three ports. `warren` and `rabbitmq` below set its commands and its environment."""

    prefix = "drill"
    server: list[str]
    tools: dict[str, list[str]]

    def __init__(self, directory: Path, first_port: int, index: int) -> None:
        self.name = f"{self.prefix}{index}@localhost"
        self.amqp, self.http, self.peer = (first_port + 3 * index + offset for offset in range(3))
        self.home = directory / self.name
        self.data = self.home / "data"
        self.data.mkdir(parents=True)
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(directory), "LC_ALL": "C.UTF-8"}
        self.process: subprocess.Popen[bytes] | None = None
        self.written_before = 0

    def configure(self, *lines: str) -> None:
        shared = [
            f"listeners.tcp.1 = {HOST}:{self.amqp}",
            f"management.tcp.ip = {HOST}",
            f"management.tcp.port = {self.http}",
            "cluster_formation.peer_discovery_backend = classic_config",
        ]
        (self.home / "node.conf").write_text("\n".join([*shared, *lines, ""]))
        (self.home / "plugins").write_text("[rabbitmq_management].\n")
        self.environment["RABBITMQ_ENABLED_PLUGINS_FILE"] = str(self.home / "plugins")

    def pid(self) -> int:
        return self.process.pid

    def start(self) -> None:
        # Otherwise the drill would fill whatever broker listens there.
        for port in (self.amqp, self.http):
            socket.create_server((HOST, port)).close()
        with (self.home / "console").open("ab") as console:
            self.process = subprocess.Popen(
                self.server, cwd=self.home, env=self.environment, stdin=subprocess.DEVNULL, stdout=console, stderr=console, process_group=0
            )

    def has_exited(self) -> bool:
        """Leaves the process for `stop` to reap, which needs its resource usage."""
        return os.waitid(os.P_PID, self.process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

    def check_alive(self) -> None:
        if self.has_exited():
            raise DrillFailed(f"{self.name} exited: {(self.home / 'console').read_text()[-1000:]!r}")

    def await_listeners(self) -> None:
        def listens(port: int) -> bool:
            self.check_alive()
            with socket.socket() as probe:
                return probe.connect_ex((HOST, port)) == 0

        if not eventually(lambda: listens(self.amqp) and listens(self.http), TIMEOUT):
            raise DrillFailed(f"{self.name} did not start")

    def stop(self, how: signal.Signals) -> None:
        os.kill(self.pid(), how)
        if not eventually(self.has_exited, TIMEOUT):
            raise DrillFailed(f"{self.name} did not stop")
        _, status, usage = os.wait4(self.process.pid, 0)
        self.process.returncode = os.waitstatus_to_exitcode(status)
        self.process = None
        self.written_before += usage.ru_oublock * BLOCK

    def close(self) -> None:
        if self.process:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def wipe(self) -> None:
        shutil.rmtree(self.data)
        self.data.mkdir()

    def run(self, tool: str, *words: str) -> str:
        command = [*self.tools[tool], "-q", "-n", self.name, *words]
        done = subprocess.run(command, env=self.environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        if done.returncode != 0:
            raise DrillFailed(f"{words[0]} failed: {done.stderr!r}")
        return done.stdout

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
    def pid(self) -> int:
        """That of Erlang, which the started script waits for."""
        return int((self.home / "pid").read_text())


@contextmanager
def running(nodes: list[Node]) -> Iterator[list[Node]]:
    with ExitStack() as stack:
        for node in nodes:
            stack.callback(node.close)
            node.start()
        for node in nodes:
            node.await_listeners()
        nodes[0].run("ctl", "await_online_nodes", str(NODES))
        yield nodes


@contextmanager
def warren(binary: Path, directory: Path, first_port: int, *settings: str) -> Iterator[list[Node]]:
    nodes = [Node(directory, first_port, index) for index in range(NODES)]
    members = [f"cluster_formation.classic_config.nodes.{n} = {node.name}:{node.peer}" for n, node in enumerate(nodes, 1)]
    secret = secrets.token_hex()
    for node in nodes:
        node.configure(f"peer.ip = {HOST}", f"peer.port = {node.peer}", *members, *settings)
        node.server = [str(binary), "server", "--config", str(node.home / "node.conf"), "--node", node.name]
        node.tools = {tool: [str(binary), tool] for tool in ("ctl", "queues")}
        node.environment |= {"WARREN_DATA_DIR": str(node.data), "WARREN_ERLANG_COOKIE": secret}

    with running(nodes):
        yield nodes


@contextmanager
def rabbitmq(prefix: Path, directory: Path, first_port: int) -> Iterator[list[Node]]:
    nodes: list[Node] = [RabbitNode(directory, first_port, index) for index in range(NODES)]
    members = [f"cluster_formation.classic_config.nodes.{n} = {node.name}" for n, node in enumerate(nodes, 1)]
    cookie = directory / ".erlang.cookie"
    cookie.touch(0o600)
    cookie.write_text(secrets.token_hex())
    for node in nodes:
        node.configure(f"distribution.listener.interface = {HOST}", *members)
        node.server = ["rabbitmq-server"]
        node.tools = {"ctl": ["rabbitmqctl"], "queues": ["rabbitmq-queues"]}
        node.environment |= {
            "PATH": f"{prefix}/lib/rabbitmq/sbin:{prefix}/lib/rabbitmq/bin:{prefix}/bin:{os.environ['PATH']}",
            "ERL_EPMD_ADDRESS": HOST,
            "ERL_EPMD_PORT": str(first_port + 3 * NODES),
            # The command line tools and peer discovery listen too.
            "ERL_FLAGS": "-kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_CONF_ENV_FILE": os.devnull,
            "RABBITMQ_CONFIG_FILE": str(node.home / "node.conf"),
            "RABBITMQ_DIST_PORT": str(node.peer),
            "RABBITMQ_LOG_BASE": str(node.home),
            "RABBITMQ_MNESIA_BASE": str(node.data),
            "RABBITMQ_NODENAME": node.name,
            "RABBITMQ_PID_FILE": str(node.home / "pid"),
            "RABBITMQ_PLUGINS_EXPAND_DIR": str(node.home / "expanded"),
        }

    # A node would start it as a daemon, which outlives the drill.
    with subprocess.Popen(["epmd"], env=nodes[0].environment) as epmd:
        try:
            with running(nodes):
                yield nodes
        finally:
            epmd.kill()
