"""A packet-level client, for what libraries hide or refuse to send. paho-mqtt encodes and decodes its properties."""

import socket
import struct
from typing import Any, NamedTuple

from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties, VariableByteIntegers

TIMEOUT = 30
PUBACK, PUBREC, PUBREL, PUBCOMP = 0x40, 0x50, 0x62, 0x70


def text(value: str | bytes) -> bytes:
    encoded = value.encode() if isinstance(value, str) else value
    return struct.pack(">H", len(encoded)) + encoded


def packet(first: int, body: bytes = b"") -> bytes:
    return bytes([first]) + VariableByteIntegers.encode(len(body)) + body


def properties(kind: int, **values: Any) -> Properties:
    result = Properties(kind)
    for name, value in values.items():
        setattr(result, name, value)
    return result


class Message(NamedTuple):
    topic: str
    payload: bytes
    qos: int
    dup: bool
    id: int
    properties: dict[str, Any]


class Raw:
    def __init__(self, port: int, version: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input, self.version, self.send = self.socket.makefile("rb"), version, self.socket.sendall

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def block(self, kind: int, **values: Any) -> bytes:
        return properties(kind, **values).pack() if self.version == 5 else b""

    def unblock(self, kind: int, data: bytes) -> tuple[dict[str, Any], bytes]:
        if self.version < 5:
            return {}, data
        values, length = Properties(kind).unpack(data)
        return values.json(), data[length:]

    def connect_packet(self, client_id: str, user: str | None, clean: bool = True, keep_alive: int = 0,
                       will: dict[str, Any] | None = None, will_qos: int = 0, **values: Any) -> bytes:
        """`will` has the properties of a retained will, whose topic is will/CLIENT_ID."""
        flags = clean << 1 | (0 if will is None else 0x24 | will_qos << 3) | (0 if user is None else 0xC0)
        body = text("MQTT") + struct.pack(">BBH", self.version, flags, keep_alive)
        body += self.block(PacketTypes.CONNECT, **values) + text(client_id)
        if will is not None:
            body += self.block(PacketTypes.WILLMESSAGE, **will) + text(f"will/{client_id}") + text(client_id)
        return packet(0x10, body + (b"" if user is None else text(user) + text("guest")))

    def connack(self) -> int:
        body = self.expect(0x20)
        self.present, self.granted = bool(body[0]), self.unblock(PacketTypes.CONNACK, body[2:])[0]
        return body[1]

    def read(self) -> tuple[int, bytes] | None:
        first, length = self.input.read(1), b""
        if not first:
            return None
        while not length or length[-1] & 0x80:
            length += bytes([self.input.read(1)[0]])
        return first[0], self.input.read(VariableByteIntegers.decode(length)[0])

    def expect(self, first: int) -> bytes:
        got = self.read()
        assert got and got[0] == first, f"got {got!r}, expected type {first:#x}"
        return got[1]

    def ping(self) -> None:
        """Also shows that no other packet was waiting."""
        self.send(packet(0xC0))
        self.expect(0xD0)

    def closed(self, reason: int | None = None) -> None:
        if self.version == 5 and reason is not None:
            body = self.expect(0xE0)
            assert body[0] == reason, f"got {body!r}, expected {reason:#x}"
        assert self.read() is None
        self.close()

    def disconnect(self, reason: int | None = None, **values: Any) -> None:
        self.send(packet(0xE0, b"\0" + self.block(PacketTypes.DISCONNECT, **values) if values else b""))
        self.closed(reason)

    def subscribe(self, *filters: str, options: int = 1) -> list[int]:
        body = b"".join(text(name) + bytes([options]) for name in filters)
        self.send(packet(0x82, b"\0\1" + self.block(PacketTypes.SUBSCRIBE) + body))
        return list(self.expect(0x90)[-len(filters):])

    def publish(self, topic: str, payload: bytes = b"", qos: int = 0, packet_id: int = 1, dup: bool = False,
                retain: bool = False, **values: Any) -> None:
        number = struct.pack(">H", packet_id) if qos else b""
        first = 0x30 | dup << 3 | qos << 1 | retain
        self.send(packet(first, text(topic) + number + self.block(PacketTypes.PUBLISH, **values) + payload))

    def ack(self, kind: int, packet_id: int, reason: bytes = b"") -> None:
        self.send(packet(kind, struct.pack(">H", packet_id) + reason))

    def message(self) -> Message:
        first, body = self.read()
        assert first >> 4 == 3, f"got {first:#x} {body!r}, expected PUBLISH"
        qos, end = first >> 1 & 3, 2 + int.from_bytes(body[:2], "big")
        number = body[end:end + 2] if qos else b""
        values, payload = self.unblock(PacketTypes.PUBLISH, body[end + len(number):])
        return Message(body[2:end].decode(), payload, qos, bool(first & 8), int.from_bytes(number, "big"), values)
