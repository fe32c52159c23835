"""Publishes and receives over AMQP 1.0, MQTT and STOMP, for the programs in which a message changes its protocol."""

import socket
import uuid
from abc import ABC, abstractmethod
from contextlib import ExitStack
from typing import Any

import proton
from amqp10 import raw as amqp10
from mqtt import raw as mqtt
from stomp_cases import raw as stomp

from . import codec
from .step import Reply

# Seconds after which a message counts as not delivered.
RECEIVE_TIMEOUT = 5
# More than any program publishes, so that subscribers need not acknowledge.
PREFETCH = 100


class Protocol(ABC):
    """A program's subscriber in one protocol. Each publish has a connection of its own, which a refusal may end."""

    def __init__(self, ports: dict[str, int], vhost: str) -> None:
        self.ports = ports
        self.vhost = vhost
        self.opened = ExitStack()
        self.subscriber: Any = None

    def run(self, action: str, values: dict[str, Any]) -> Reply:
        if action == "receive" and not self.subscriber:
            return Reply(200)
        try:
            return Reply(200, getattr(self, action)(**values))
        except TimeoutError:
            # A buffered socket cannot be read again after a timeout.
            self.subscriber = None
            return Reply(408)
        except (AssertionError, ConnectionError, EOFError) as refusal:
            # The frame-level clients assert that they get the frame that they expect.
            return Reply(400, text=str(refusal)[:300])

    def close(self) -> None:
        self.opened.close()

    @abstractmethod
    def subscribe(self, source: str) -> None: ...

    @abstractmethod
    def publish(self, key: str, body: str, properties: dict[str, Any]) -> Any:
        """Publishes to `amq.topic`, and returns the broker's answer."""

    @abstractmethod
    def receive(self) -> dict[str, Any]: ...


# The letters are those of AMQP 0-9-1's fields, and "L", "U" and "y" for the types that it lacks.
AMQP10_TYPES: dict[str, Any] = {
    "t": bool, "b": proton.byte, "B": proton.ubyte, "s": proton.short, "u": proton.ushort, "I": proton.int32, "i": proton.uint,
    "l": int, "L": proton.ulong, "f": proton.float32, "d": float, "T": proton.timestamp, "S": str, "y": proton.symbol,
    "U": uuid.UUID, "V": lambda _: None, "x": lambda text: text.encode(errors=codec.ERRORS),
    "A": lambda fields: [to_amqp10(field) for field in fields],
    "F": lambda table: {name: to_amqp10(field) for name, field in table.items()},
}  # fmt: skip
AMQP10_PARTS = (
    "durable", "priority", "ttl", "first_acquirer", "delivery_count", "annotations", "id", "user_id", "address", "subject", "reply_to",
    "correlation_id", "content_type", "content_encoding", "expiry_time", "creation_time", "group_id", "group_sequence", "properties",
    "body",
)  # fmt: skip


def to_amqp10(field: codec.Field) -> Any:
    return AMQP10_TYPES[field[0]](field[1])


def from_amqp10(value: Any) -> Any:
    """The value with a `repr` for each scalar, which shows its type."""
    if isinstance(value, dict):
        return {str(name): from_amqp10(inner) for name, inner in value.items()}
    if isinstance(value, list | proton.Array):
        return [from_amqp10(inner) for inner in value]
    return repr(bytes(value) if isinstance(value, memoryview) else value)


class Amqp10(Protocol):
    def _connect(self) -> amqp10.Raw:
        raw = amqp10.Raw(self.ports["amqp"])
        self.opened.callback(raw.socket.close)
        raw.login(self.vhost, credentials=b"\0guest\0guest")
        raw.next_in = raw.begin().next_out
        return raw

    def subscribe(self, source: str) -> None:
        raw = self._connect()
        self.link = raw.receiver(f"/queues/{source}", PREFETCH)
        raw.socket.settimeout(RECEIVE_TIMEOUT)
        self.subscriber = raw

    def publish(self, key: str, body: str, properties: dict[str, Any]) -> str:
        """`properties` has a field for each part of the message. A `body` among them is sent as a value instead of as data."""
        parts = {"body": body.encode(), "inferred": "body" not in properties}
        parts |= {name: to_amqp10(field) for name, field in properties.items()}
        if "annotations" in parts:
            parts["annotations"] = {proton.symbol(name): value for name, value in parts["annotations"].items()}

        raw = self._connect()
        link = raw.sender(f"/exchanges/amq.topic/{key}", count=0)
        return raw.publish(link, bytes(proton.Message(**parts).encode())).kind

    def receive(self) -> dict[str, Any]:
        message = self.subscriber.message(self.link)
        parts = {name: getattr(message, name) for name in AMQP10_PARTS}
        return from_amqp10(parts | {"annotations": message.annotations or {}, "properties": message.properties or {}})


class Mqtt(Protocol):
    def _connect(self) -> mqtt.Raw:
        raw = mqtt.Raw(self.ports["mqtt"], 5)
        self.opened.callback(raw.close)
        raw.send(raw.connect_packet(uuid.uuid4().hex, f"{self.vhost}:guest"))
        assert raw.connack() == 0
        return raw

    def subscribe(self, source: str) -> None:
        raw = self._connect()
        assert raw.subscribe(source) == [1]
        raw.socket.settimeout(RECEIVE_TIMEOUT)
        self.subscriber = raw

    def publish(self, key: str, body: str, properties: dict[str, Any]) -> int | None:
        """The `qos` is among the `properties`."""
        raw = self._connect()
        raw.publish(key.replace(".", "/"), body.encode(), **properties)
        if not properties.get("qos"):
            return raw.ping()
        return int.from_bytes(raw.expect(mqtt.PUBACK)[2:3], "big")

    def receive(self) -> dict[str, Any]:
        message = self.subscriber.message()
        properties = message.properties | {"UserProperty": dict(message.properties.get("UserProperty", []))}
        # The interval counts down while the message waits.
        if "MessageExpiryInterval" in properties:
            properties["MessageExpiryInterval"] = round(properties["MessageExpiryInterval"], -2)
        return {"topic": message.topic, "qos": message.qos, "body": message.payload, **properties}


class Stomp(Protocol):
    def _connect(self) -> stomp.Raw:
        raw = stomp.Raw(socket.create_connection(("127.0.0.1", self.ports["stomp"]), stomp.TIMEOUT))
        self.opened.callback(raw.close)
        raw.connect(host=self.vhost, login="guest", passcode="guest")
        return raw

    def subscribe(self, source: str) -> None:
        raw = self._connect()
        raw.call("SUBSCRIBE", destination=f"/amq/queue/{source}", id=1, ack="client", prefetch_count=PREFETCH)
        raw.socket.settimeout(RECEIVE_TIMEOUT)
        self.subscriber = raw

    def publish(self, key: str, body: str, properties: dict[str, Any]) -> None:
        self._connect().call("SEND", body.encode(), destination=f"/topic/{key}", **properties)

    def receive(self) -> dict[str, Any]:
        """Leaves out the ids, which name the session."""
        frame = self.subscriber.expect("MESSAGE")
        return {name: value for name, value in frame.headers.items() if name not in ("message-id", "ack")} | {"body": frame.body}


PROTOCOLS: dict[str, type[Protocol]] = {"amqp10": Amqp10, "mqtt": Mqtt, "stomp": Stomp}
