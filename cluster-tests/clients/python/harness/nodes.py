"""Starts and stops nodes, for the programs that do not get theirs from a test in Rust."""

import os
import secrets
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from harness import HOST, Failed
from harness.api import expect
from harness.ctl import run_ctl
from harness.wait import wait_for

# Seconds after which a start, a stop or a command counts as stuck. A node may have gigabytes to read.
TIMEOUT = 600
# The unit of the kernel's counts of blocks, in bytes.
BLOCK = 512
# The nodes of one program can form a cluster unless they are given other secrets.
SECRET = secrets.token_hex()


class Node:
    """A node with its files in `home`. Its command `server` and its `environment` may be changed before a start.

    Without the port `http` it serves no HTTP API. Nodes may share one `data` directory.
    """

    # By default a node is in its starter's process group, and so ends when the test runner kills that.
    process_group: int | None = None

    def __init__(
        self,
        binary: str | Path,
        name: str,
        home: Path,
        *,
        amqp: int = 5672,
        peer: int = 25672,
        http: int | None = None,
        host: str = HOST,
        data: Path | None = None,
        secret: str = SECRET,
    ) -> None:
        self.binary = str(binary)
        self.name = name
        self.host = host
        self.amqp = amqp
        self.peer = peer
        self.http = http

        self.home = home
        self.config = home / "node.conf"
        self.data = data or home / "data"
        for directory in (self.home, self.data):
            directory.mkdir(parents=True, exist_ok=True)

        self.server = [self.binary, "server", "--config", str(self.config), "--node", name]
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(home),
            "LC_ALL": "C.UTF-8",
            "WARREN_DATA_DIR": str(self.data),
            "WARREN_ERLANG_COOKIE": secret,
        }
        self.process: subprocess.Popen[bytes] | None = None
        # What the node's ended processes have written to files, in bytes.
        self.written_before = 0

    def configure(self, *lines: str) -> None:
        """Writes the configuration: the node's addresses, and then `lines`, which override them."""
        addresses = [f"listeners.tcp.1 = {self.host}:{self.amqp}", *self.peer_settings()]
        if self.http:
            addresses += [f"management.tcp.ip = {self.host}", f"management.tcp.port = {self.http}"]
        self.config.write_text("\n".join([*addresses, *lines, ""]))

    def peer_settings(self) -> list[str]:
        return [f"peer.ip = {self.host}", f"peer.port = {self.peer}"]

    def seed(self) -> str:
        """How a node list names this node."""
        return f"{self.name}:{self.peer}"

    def set_plugins(self, *names: str) -> None:
        """Enables exactly these plugins at the next start. The names lack the prefix `rabbitmq_`."""
        file = self.home / "plugins"
        file.write_text(f"[{','.join(f'rabbitmq_{name}' for name in names)}].\n")
        self.environment["RABBITMQ_ENABLED_PLUGINS_FILE"] = str(file)

    def start(self) -> None:
        """Returns at once, because a node may need its peers to boot."""
        # Fail if a port is in use. Otherwise the caller would mistake the broker that listens there for this node.
        for port in filter(None, (self.amqp, self.http)):
            socket.create_server((self.host, port)).close()

        with (self.home / "console").open("ab") as console:
            self.process = subprocess.Popen(
                self.server,
                cwd=self.home,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                process_group=self.process_group,
            )

    def pid(self) -> int:
        return self.started().pid

    def started(self) -> subprocess.Popen[bytes]:
        assert self.process, f"{self.name} is not started"
        return self.process

    def console(self) -> str:
        """What all of the node's processes have printed."""
        file = self.home / "console"
        return file.read_text(errors="replace") if file.exists() else ""

    def has_exited(self) -> bool:
        """Leaves the process for `stop` to reap, which needs its resource usage."""
        return os.waitid(os.P_PID, self.started().pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

    def check_alive(self) -> None:
        if self.has_exited():
            raise Failed(f"{self.name} exited: {self.console()[-1000:]!r}")

    def listens(self, port: int) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((self.host, port)) == 0

    def await_listeners(self, seconds: float = TIMEOUT) -> None:
        """A node opens its listeners once it is ready for clients."""

        def is_ready() -> bool:
            self.check_alive()
            return all(self.listens(port) for port in (self.amqp, self.http) if port)

        wait_for(f"{self.name} to start", is_ready, seconds, every=0.05)

    def stop(self, how: signal.Signals) -> None:
        process = self.started()
        os.kill(self.pid(), how)
        wait_for(f"{self.name} to stop", self.has_exited, TIMEOUT, every=0.05)

        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        self.process = None
        self.written_before += usage.ru_oublock * BLOCK

    def close(self) -> None:
        """Kills the node if it runs."""
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def wipe(self) -> None:
        shutil.rmtree(self.data)
        self.data.mkdir()

    def command(self, tool: str) -> list[str]:
        """The start of a command line that reaches this node."""
        return [self.binary, tool, "-q", "-n", self.name]

    def run(self, tool: str, *words: object) -> str:
        """Returns the output of a command, which must succeed."""
        return run_ctl(self.command(tool), *words, environment=self.environment, timeout=TIMEOUT).stdout

    def api(self, method: str, path: str, body: object = None, **options: Any) -> Any:
        """Returns the JSON of a reply. The options are those of `harness.api.expect`."""
        assert self.http, f"{self.name} serves no HTTP API"
        return expect(self.http, method, path, body, host=self.host, **options).json()


def consecutive_ports(first_port: int, index: int) -> dict[str, Any]:
    """The ports of node `index`, as arguments of `Node`. Each node takes three consecutive ports."""
    return {name: first_port + 3 * index + offset for offset, name in enumerate(("amqp", "http", "peer"))}


def node_list(nodes: Sequence[Node]) -> list[str]:
    """The settings with which these nodes form a cluster."""
    seeds = [f"cluster_formation.classic_config.nodes.{number} = {node.seed()}" for number, node in enumerate(nodes, 1)]
    return ["cluster_formation.peer_discovery_backend = classic_config", *seeds]


def start_all(nodes: Sequence[Node], seconds: float = TIMEOUT) -> None:
    """Returns when all of them serve clients."""
    for node in nodes:
        node.start()
    for node in nodes:
        node.await_listeners(seconds)


@contextmanager
def running(nodes: Sequence[Node], seconds: float = TIMEOUT) -> Iterator[None]:
    """Starts the nodes, and kills them at the end."""
    with ExitStack() as stack:
        for node in nodes:
            stack.callback(node.close)
        start_all(nodes, seconds)
        yield
