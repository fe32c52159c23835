"""Many clients send a large message at once, together more than the node's memory. The caller watches the node."""

import argparse
import contextlib
import json
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import paho.mqtt.publish
import scenario
import wire
from amqp10 import raw
from harness.api import expect
from scenario import HOST, QUORUM, Scenario
from stomp_cases.raw import Raw

CLIENTS = 60
# The others' messages have no route, which spares the disk.
ROUTED = 3
TIMEOUT = 240
LULL = 0.3
CHUNK = 64 << 10
CONFIRM_SELECT, CONFIRM_SELECT_OK, BASIC_ACK = (85, 10), (85, 11), (60, 80)
CONTENT_TOO_LARGE = 311
DATA_SECTION = b"\x00\x53\x75\xb0"


class Relay:
    """Holds back the end of each client's message until all have got that far, or the node has stopped reading."""

    def __init__(self, port: int, size: int) -> None:
        self.listener = socket.create_server((HOST, 0))
        self.port = self.listener.getsockname()[1]
        self.hold_at = size - 2 * CHUNK
        self.moved_at = time.monotonic()
        self.released = threading.Event()
        threading.Thread(target=self.accept, args=[port], daemon=True).start()

    def accept(self, port: int) -> None:
        while True:
            ends = self.listener.accept()[0], socket.create_connection((HOST, port))
            for pair in ends, ends[::-1]:
                threading.Thread(target=self.copy, args=pair, daemon=True).start()

    def copy(self, source: socket.socket, sink: socket.socket) -> None:
        sent = 0
        with contextlib.suppress(OSError):
            while data := source.recv(CHUNK):
                if sent < self.hold_at <= sent + len(data):
                    while not self.released.wait(LULL / 3):
                        if time.monotonic() - self.moved_at > LULL:
                            self.released.set()
                sink.sendall(data)
                self.moved_at = time.monotonic()
                sent += len(data)
            sink.shutdown(socket.SHUT_WR)


def confirming(port: int, channels: int = 1) -> wire.Wire:
    client = wire.Wire(port, TIMEOUT)
    client.handshake()
    for channel in range(1, channels + 1):
        client.open_channel(channel)
        client.send(wire.method(channel, CONFIRM_SELECT, b"\0"))
        client.expect(CONFIRM_SELECT_OK)
    return client


def send_interleaved(client: wire.Wire, channels: range, key: str, body: bytes, withheld: int = 0) -> None:
    for channel in channels:
        client.send(wire.publish(channel, "amq.topic", key) + wire.content_header(channel, len(body) + withheld))
    for at in range(0, len(body), CHUNK):
        for channel in channels:
            client.send(wire.frame(wire.BODY, channel, body[at : at + CHUNK]))


def over_amqp091(port: int, key: str, body: bytes) -> None:
    with confirming(port) as client:
        send_interleaved(client, range(1, 2), key, body)
        client.expect(BASIC_ACK)


def over_amqp10(port: int, key: str, body: bytes) -> None:
    client = raw.Raw(port)
    with client.socket:
        client.socket.settimeout(TIMEOUT)
        client.login("/")
        client.begin()
        link = client.sender(f"/exchanges/amq.topic/{key}")
        client.transfer(link, DATA_SECTION + len(body).to_bytes(4, "big"), more=True)
        for at in range(0, len(body), CHUNK):
            client.transfer(link, body[at : at + CHUNK], more=True)
            client.socket.sendall(client.output)
            client.output = b""
        client.publish(link, b"")


def over_mqtt(port: int, key: str, body: bytes) -> None:
    login = {"username": "guest", "password": "guest"}
    paho.mqtt.publish.single(key, body, qos=1, hostname=HOST, port=port, auth=login, keepalive=TIMEOUT)


def over_stomp(port: int, key: str, body: bytes) -> None:
    with contextlib.closing(Raw(socket.create_connection((HOST, port), TIMEOUT))) as client:
        client.connect()
        client.call("SEND", body, destination=f"/topic/{key}")


def over_http(port: int, key: str, body: bytes) -> None:
    fields = json.dumps({"properties": {}, "routing_key": key, "payload_encoding": "string", "payload": "|"})
    before, after = fields.encode().split(b"|")
    # A body for an unknown virtual host is read but not parsed, which spares the processor.
    vhost, status = ("%2f", 200) if key == "q" else (key, 404)
    expect(port, "POST", f"exchanges/{vhost}/amq.topic/publish", iter([before, body, after]), status, timeout=TIMEOUT)


def at_once(publish: Callable[[int, str, bytes], None], port: int, body: bytes) -> None:
    relay = Relay(port, len(body))
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(lambda n: publish(relay.port, "q" if n < ROUTED else "nowhere", body), range(CLIENTS)))


def main(run: Scenario) -> None:
    amqp, body = run.ports[0], b"0123456789a" * (run.options.size // 11)
    channel = run.connect(heartbeat=0).channel()
    channel.queue_declare("q", durable=True, arguments=QUORUM)
    channel.queue_bind("q", "amq.topic")

    def expect(what: str, count: int) -> None:
        intact = [(got := scenario.get_within(channel, "q", 60, True)) and got[2] == body for _ in range(count)]
        run.equal(f"intact messages: {what}", intact, [True] * count)

    ports = {over_amqp091: amqp, over_amqp10: amqp, over_mqtt: run.options.mqtt, over_stomp: run.options.stomp, over_http: run.options.http}
    for publish, port in ports.items():
        at_once(publish, port, body)
        expect(publish.__name__, ROUTED)

    with confirming(amqp, 7) as stalled:
        send_interleaved(stalled, range(1, 8), "q", body, withheld=1)
        with wire.Wire(amqp, TIMEOUT) as leaving:
            leaving.handshake()
            leaving.open_channel()
            send_interleaved(leaving, range(1, 2), "q", body[: 10 * CHUNK])
        got = scenario.get_within(channel, "q", 60, True)
        run.check("a message passes a stalled client after its sender has left", got and got[2] == body[: 10 * CHUNK])

    with confirming(amqp, CLIENTS) as client:
        send_interleaved(client, range(1, CLIENTS + 1), "nowhere", body)
        replies = [client.read_method() for _ in range(CLIENTS)]
    outcomes = {int.from_bytes(rest[:2], "big") if ids == wire.CHANNEL_CLOSE else ids for ids, _, rest in replies}
    run.equal("outcomes of too many interleaved messages", outcomes, {BASIC_ACK, CONTENT_TOO_LARGE})


def arguments(parser: argparse.ArgumentParser) -> None:
    for name in ("mqtt", "stomp", "http", "size"):
        parser.add_argument(f"--{name}", type=int, required=True)


if __name__ == "__main__":
    scenario.run("large_publishers", main, arguments)
