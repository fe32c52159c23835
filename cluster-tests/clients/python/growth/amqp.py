"""An AMQP 0-9-1 client that pipelines, so that the node and not the client is what takes time."""

import socket
import struct
import threading
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

from pika import frame, spec

from .node import Node, Refused

CHANNELS = 16


def method(request: Any, channel: int = 1) -> bytes:
    return frame.Method(channel, request).marshal()


def message(exchange: str, key: str, body: bytes, **properties: Any) -> bytes:
    header = frame.Header(1, len(body), spec.BasicProperties(**properties)).marshal()
    return method(spec.Basic.Publish(exchange=exchange, routing_key=key)) + header + frame.Body(1, body).marshal()


def send_in_background(connection: socket.socket, data: bytes) -> None:
    def send() -> None:
        try:
            connection.sendall(data)
        except OSError:
            pass  # Whoever reads sees why.

    threading.Thread(target=send, daemon=True).start()


class Amqp:
    """Channel 1 is in confirm mode."""

    def __init__(self, node: Node, channels: int = CHANNELS, receive_buffer: int | None = None) -> None:
        self.socket, self.channels, self.published = node.dial("amqp", receive_buffer), channels, 0
        self.input = node.enter_context(self.socket.makefile("rb"))
        self.socket.sendall(b"AMQP\0\0\x09\x01")
        self.reply()
        self.call(spec.Connection.StartOk({}, "PLAIN", "\0guest\0guest"), 0)
        self.socket.sendall(method(spec.Connection.TuneOk(2047, 131072, 0), 0))
        self.call(spec.Connection.Open("/"), 0)
        self.all(spec.Channel.Open() for _ in range(channels))
        self.call(spec.Confirm.Select())

    def close(self) -> None:
        self.socket.shutdown(socket.SHUT_RDWR)

    def reply(self) -> Any:
        while True:
            head = self.input.read(7)
            whole = head + self.input.read(struct.unpack(">BHI", head)[2] + 1)
            if head[0] == spec.FRAME_METHOD:
                break
        reply = frame.decode_frame(whole)[1].method
        if isinstance(reply, spec.Channel.Close | spec.Connection.Close):
            raise Refused(reply.reply_text)
        return reply

    def call(self, request: Any, channel: int = 1) -> Any:
        self.socket.sendall(method(request, channel))
        return self.reply()

    def all(self, requests: Iterable[Any], one_channel: bool = False) -> None:
        """Makes as many requests at a time as there are channels."""
        rest: Iterator[Any] = iter(requests)
        while batch := list(islice(rest, self.channels)):
            self.socket.sendall(b"".join(method(request, 1 if one_channel else at + 1) for at, request in enumerate(batch)))
            for _ in batch:
                self.reply()

    def queues(self, count: int, fanout: bool = False, **arguments: Any) -> list[str]:
        self.all(spec.Queue.Declare(queue=f"q{n}", durable=True, arguments=arguments) for n in range(count))
        self.all(spec.Queue.Bind(queue=f"q{n}", exchange="amq.fanout") for n in range(count * fanout))
        return [f"q{n}" for n in range(count)]

    def delete(self, queues: list[str]) -> None:
        self.all(spec.Queue.Delete(queue=queue) for queue in queues)

    def publish(self, messages: bytes, count: int) -> None:
        """Returns when all are confirmed."""
        send_in_background(self.socket, messages)
        confirmed, self.published = self.published, self.published + count
        single: set[int] = set()
        while confirmed + len(single) < self.published:
            ack = self.reply()
            assert isinstance(ack, spec.Basic.Ack), ack
            if ack.multiple:
                confirmed, single = ack.delivery_tag, {tag for tag in single if tag > ack.delivery_tag}
            else:
                single.add(ack.delivery_tag)

    def ready(self, queue: str) -> int:
        return self.call(spec.Queue.Declare(queue=queue, passive=True)).message_count
