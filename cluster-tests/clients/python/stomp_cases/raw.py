"""A client that sends any bytes, and reads only when it is asked to."""

import socket
from typing import NamedTuple

TIMEOUT = 60


class Frame(NamedTuple):
    command: str
    # As on the wire, with their escapes.
    headers: dict[str, str]
    body: bytes


def dashed(headers: dict[str, object]) -> dict[str, str]:
    return {name.replace("_", "-"): str(value) for name, value in headers.items()}


def frame(command: str, body: bytes = b"", **headers: object) -> bytes:
    lines = [command, *(f"{name}:{value}" for name, value in dashed(headers).items())]
    return "\n".join(lines).encode() + b"\n\n" + body + b"\0"


class Raw:
    def __init__(self, connected: socket.socket) -> None:
        self.socket, self.input = connected, connected.makefile("rb")

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, command: str, body: bytes = b"", **headers: object) -> None:
        self.socket.sendall(frame(command, body, **headers))

    def read(self) -> Frame:
        while (command := self.input.readline()) == b"\n":
            pass
        if not command:
            raise EOFError
        headers = {}
        while line := self.input.readline()[:-1].decode(errors="surrogateescape"):
            headers.setdefault(*line.split(":", 1))
        body = self.input.read(int(headers.get("content-length", 0)))
        assert self.input.read(1) == b"\0"
        return Frame(command[:-1].decode(), headers, body)

    def expect(self, command: str, **headers: object) -> Frame:
        got = self.read()
        assert got.command == command and dashed(headers).items() <= got.headers.items(), (got, command, headers)
        return got

    def connect(self, **headers: object) -> Frame:
        self.send("CONNECT", **{"accept_version": "1.2", **headers})
        return self.expect("CONNECTED")

    def call(self, command: str, body: bytes = b"", **headers: object) -> None:
        self.send(command, body, receipt="call", **headers)
        self.expect("RECEIPT", receipt_id="call")

    def fails(self, message: str, **headers: object) -> Frame:
        """Expects an ERROR, and then the end of the stream."""
        error = self.expect("ERROR", message=message, **headers)
        assert self.input.read().strip() == b""
        return error
