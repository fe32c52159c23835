"""The node under test: its ports, and what it uses."""

import socket
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from harness.api import expect

MIB = 1 << 20


def report(figures: str) -> None:
    """Standard output is for the verdict alone."""
    print(figures, file=sys.stderr)


class Refused(Exception):
    """The node refused an object, and said why."""


class Node(ExitStack):
    """Closes the sockets of a row when it is left."""

    def __init__(self, description: dict[str, int]) -> None:
        super().__init__()
        self.ports, self.process = description, Path(f"/proc/{description['pid']}")

    def dial(self, protocol: str, receive_buffer: int | None = None) -> socket.socket:
        connection = self.enter_context(socket.socket())
        if receive_buffer:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.settimeout(120)
        connection.connect(("127.0.0.1", self.ports[protocol]))
        return connection

    def api(self, method: str, path: str, body: Any = None) -> Any:
        return expect(self.ports["http"], method, path, body, timeout=120).json()

    def memory(self) -> dict[str, Any]:
        return self.api("GET", "nodes/w1@localhost/memory")["memory"]

    def field(self, file: str, name: str) -> int:
        return next(int(line.split()[1]) for line in (self.process / file).read_text().splitlines() if line.startswith(name))

    def take_peak(self) -> int:
        """The most resident bytes since the last call."""
        peak = self.field("status", "VmHWM") << 10
        (self.process / "clear_refs").write_text("5")
        return peak

    def processor_seconds(self) -> float:
        return sum(map(int, (self.process / "stat").read_text().rsplit(")", 1)[1].split()[11:13])) / 100
