"""Passes TCP connections on to a port of this machine."""

import contextlib
import socket
import threading

from scenario import HOST


class Relay(contextlib.AbstractContextManager):
    """Serves a listener until the block ends."""

    def __init__(self, listener: socket.socket, port: int) -> None:
        self.listener = listener
        self.port = port
        threading.Thread(target=self.accept, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                self.serve(self.listener.accept()[0])

    def serve(self, client: socket.socket) -> None:
        server = socket.create_connection((HOST, self.port))
        for ends in ((client, server), (server, client)):
            threading.Thread(target=self.pump, args=ends, daemon=True).start()

    def pump(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)
