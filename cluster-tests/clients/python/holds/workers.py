"""A worker for each protocol. It takes jobs from the queue NAME-jobs, and publishes to the queue NAME-results."""

import socket
import struct
from abc import ABC, abstractmethod

import wire
from amqp10 import raw as amqp10
from mqtt import raw as mqtt
from stomp_cases import raw as stomp
from streams import frames as stream


class Worker(ABC):
    socket: socket.socket
    name: str
    HEARTBEAT = b""
    LISTING = "list_connections state hold_reason"

    @abstractmethod
    def __init__(self, ports: dict[str, int], name: str, publishes: bool = False) -> None:
        """Connects and subscribes. A worker that `publishes` has to send `HEARTBEAT` regularly."""

    @abstractmethod
    def result(self, body: bytes) -> bytes:
        """Encodes a publish. It is empty if the protocol's flow control allows none."""

    @abstractmethod
    def take_job(self) -> tuple[bytes, bytes]:
        """Waits for a delivery. Returns its body and its encoded acknowledgement."""

    @abstractmethod
    def await_heartbeat(self) -> None:
        """Waits for a sign of life from the node."""

    @abstractmethod
    def request(self) -> bytes:
        """Encodes requests with long replies."""


class Amqp091(Worker):
    HEARTBEAT = wire.frame(wire.HEARTBEAT, 0, b"")

    def __init__(self, ports: dict[str, int], name: str, publishes: bool = False) -> None:
        self.name = name
        self.wire = wire.Wire(ports["amqp"], timeout=30)
        self.socket = self.wire.socket
        self.wire.handshake(heartbeat=2 if publishes else 0)
        self.wire.open_channel()
        self.wire.send(wire.consume(1, f"{name}-jobs", no_ack=False))
        self.wire.expect(wire.CONSUME_OK)

    def result(self, body: bytes) -> bytes:
        return wire.publish(1, "", f"{self.name}-results") + wire.content(1, body)

    def take_job(self) -> tuple[bytes, bytes]:
        _, deliver = self.wire.expect((60, 60))
        tag = deliver[1 + deliver[0]:][:8]
        return self.wire.read_content(), wire.method(1, (60, 80), tag + b"\0")

    def await_heartbeat(self) -> None:
        assert self.wire.read(8) == self.HEARTBEAT

    def request(self) -> bytes:
        return wire.publish(1, "", "nowhere", mandatory=True) + wire.content(1, bytes(30_000))


class Amqp10(Worker):
    FRAME_PAYLOAD = 100_000

    def __init__(self, ports: dict[str, int], name: str, publishes: bool = False) -> None:
        self.name = name
        self.raw = amqp10.Raw(ports["amqp"])
        self.socket = self.raw.socket
        self.raw.login("/", idle=2000)
        self.raw.begin()
        self.results = self.raw.sender(f"/queues/{name}-results")
        self.limit = self.raw.credit
        self.raw.receiver(f"/queues/{name}-jobs", credit=10)

    def take_output(self) -> bytes:
        output, self.raw.output = self.raw.output, b""
        return output

    def result(self, body: bytes) -> bytes:
        if self.raw.next_id == self.limit:
            flow = self.raw.echo(self.results)
            self.limit = flow.count + flow.credit
        if self.raw.next_id < self.limit:
            rest = amqp10.section(0x75, body)
            while rest:
                part, rest = rest[:self.FRAME_PAYLOAD], rest[self.FRAME_PAYLOAD:]
                self.raw.transfer(self.results, part, more=bool(rest))
        return self.take_output()

    def take_job(self) -> tuple[bytes, bytes]:
        transfer = self.raw.expect("transfer")
        message = amqp10.Message()
        message.decode(transfer.payload)
        self.raw.settle(int(transfer.id))
        return bytes(message.body), self.take_output()

    def await_heartbeat(self) -> None:
        self.raw.backlog.clear()
        self.raw.expect("empty")

    def request(self) -> bytes:
        # The node's attach repeats the link's name.
        handle = self.raw.attach(False, None, name="n" * 30_000)
        self.raw.send("detach", handle=handle, closed=True)
        self.raw.handles = handle
        return self.take_output()


class Mqtt(Worker):
    LISTING = "list_mqtt_connections connection_state hold_reason"

    def __init__(self, ports: dict[str, int], name: str, publishes: bool = False) -> None:
        self.name = name
        self.raw = mqtt.Raw(ports["mqtt"], 5)
        self.socket = self.raw.socket
        # The session outlives its connection, or the shared queue would go with its last member.
        self.raw.send(self.raw.connect_packet("", "guest", SessionExpiryInterval=600))
        assert self.raw.connack() == 0
        assert self.raw.subscribe(f"$share/workers/{name}-jobs") == [1]

    def result(self, body: bytes) -> bytes:
        return mqtt.packet(0x30, mqtt.text(f"{self.name}-results") + b"\0" + body)

    def take_job(self) -> tuple[bytes, bytes]:
        message = self.raw.message()
        return message.payload, mqtt.packet(mqtt.PUBACK, struct.pack(">H", message.id))

    def await_heartbeat(self) -> None:
        self.raw.ping()

    def request(self) -> bytes:
        return mqtt.packet(mqtt.PUBREL, b"\0\1") * 10_000


class Stomp(Worker):
    LISTING = "list_stomp_connections connection_state hold_reason"

    def __init__(self, ports: dict[str, int], name: str, publishes: bool = False) -> None:
        self.name = name
        self.socket = socket.create_connection(("127.0.0.1", ports["stomp"]), 30)
        self.raw = stomp.Raw(self.socket)
        self.raw.connect(login="guest", passcode="guest", heart_beat="0,1000")
        self.raw.call("SUBSCRIBE", id="jobs", destination=f"/amq/queue/{name}-jobs", ack="client-individual")

    def result(self, body: bytes) -> bytes:
        return stomp.frame("SEND", body, destination=f"/amq/queue/{self.name}-results", content_length=len(body))

    def take_job(self) -> tuple[bytes, bytes]:
        message = self.raw.expect("MESSAGE")
        return message.body, stomp.frame("ACK", id=message.headers["ack"])

    def await_heartbeat(self) -> None:
        # The first line feed ends the previous frame.
        assert self.raw.input.read(2) == b"\n\n"

    def request(self) -> bytes:
        return stomp.frame("BEGIN", transaction="t", receipt="r" * 4000)


class Stream(Worker, stream.Client):
    """A stream requeues nothing. The job of this worker is to be the active consumer of its group."""

    LISTING = "list_stream_connections state hold_reason"
    HEARTBEAT_KEY, CONSUMER_UPDATE = 23, 26
    HEARTBEAT = stream.sized(struct.pack(">HH", HEARTBEAT_KEY, 1))

    def __init__(self, ports: dict[str, int], name: str, publishes: bool = False) -> None:
        self.name = name
        self.socket = socket.create_connection(("127.0.0.1", ports["stream"]), 30)
        self.input = self.socket.makefile("rb")
        self.call(stream.PROPERTIES, stream.EMPTY_MAP)
        assert self.log_in(b"guest") == 1
        self.send(stream.TUNE, self.expect(stream.TUNE)[:4] + struct.pack(">I", 2 if publishes else 0))
        assert self.call(stream.OPEN, stream.text("/")) == 1
        # A disk alarm refuses new publishers.
        if publishes:
            assert self.call(stream.DECLARE, b"\0" + stream.text("") + stream.text(f"{name}-results")) == 1
        group = b"".join(map(stream.text, ["single-active-consumer", "true", "name", "workers"]))
        subscription = b"\0" + stream.text(f"{name}-jobs") + struct.pack(">HHI", 1, 1, 2) + group
        assert self.call(stream.SUBSCRIBE, subscription) == 1

    def expect(self, key: int) -> bytes:
        while True:
            size, got, _ = struct.unpack(">IHH", self.input.read(8))
            content = self.input.read(size - 4)
            if got == key:
                return content

    def result(self, body: bytes) -> bytes:
        return stream.sized(struct.pack(">HHBIQ", stream.PUBLISH, 1, 0, 1, 0) + stream.sized(body))

    def take_job(self) -> tuple[bytes, bytes]:
        is_active = self.expect(self.CONSUMER_UPDATE)[5]
        return b"active" if is_active else b"inactive", b""

    def await_heartbeat(self) -> None:
        self.expect(self.HEARTBEAT_KEY)

    def request(self) -> bytes:
        # The publisher is not declared, so each entry gets an error.
        return stream.sized(struct.pack(">HHBI", stream.PUBLISH, 1, 9, 2000) + (bytes(8) + stream.sized(b"m")) * 2000)
