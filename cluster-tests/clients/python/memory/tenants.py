"""Workloads of one virtual host that must not hold up a client of the default one. The caller watches the node's memory."""

import argparse
import contextlib
import resource
import select
import socket
import struct
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import scenario
import wire
from harness.api import expect
from harness.wait import eventually
from mqtt import raw as mqtt
from scenario import HOST, Scenario
from stomp_cases import raw as stomp

MIB = 1 << 20
TIMEOUT = 120
# Seconds without progress after which the node counts as not reading.
LULL = 0.5
TX_SELECT, TX_SELECT_OK, TX_COMMIT, TX_COMMIT_OK = (90, 10), (90, 11), (90, 20), (90, 21)


def api(run: Scenario, method: str, path: str, body: object = None) -> Any:
    return expect(run.options.http, method, path, body, timeout=TIMEOUT).json()


def connect(run: Scenario, vhost: str) -> wire.Wire:
    client = wire.Wire(run.ports[0], TIMEOUT)
    client.start()
    client.log_in()
    client.tune(heartbeat=0)
    client.open(vhost)
    client.expect(wire.CONNECTION_OPEN_OK)
    client.open_channel()
    return client


def message(key: str, size: int) -> bytes:
    return wire.publish(1, "", key) + wire.content(1, bytes(size))


def offer(loads: Iterable[tuple[socket.socket, bytes]]) -> None:
    """Writes to all sockets in turn, until each has sent its bytes or the node takes no more."""
    rest = {connection: memoryview(data) for connection, data in loads}
    for connection in rest:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 << 10)
        connection.setblocking(False)

    moved_at = time.monotonic()
    while any(rest.values()) and time.monotonic() - moved_at < LULL:
        for connection, data in rest.items():
            with contextlib.suppress(BlockingIOError):
                if data:
                    rest[connection] = data[connection.send(data) :]
                    moved_at = time.monotonic()
        time.sleep(0.005)


def check_neighbour(run: Scenario) -> None:
    """A large message of the default virtual host is confirmed and stored."""
    channel = run.connect(heartbeat=0).channel()
    channel.confirm_delivery()
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.basic_publish("", queue, bytes(6 * MIB))
    run.equal("the neighbour's messages", channel.queue_delete(queue).method.message_count, 1)


class AmqpTransaction:
    """Its messages have no route, which spares the disk."""

    def __init__(self, run: Scenario, vhost: str) -> None:
        self.client = connect(run, vhost)
        self.socket, self.mebibyte = self.client.socket, message("nowhere", 60 << 10) * 17
        self.client.send(wire.method(1, TX_SELECT))
        self.client.expect(TX_SELECT_OK)

    def commit(self) -> None:
        self.client.send(wire.method(1, TX_COMMIT))
        self.client.expect(TX_COMMIT_OK)


class StompTransaction:
    def __init__(self, run: Scenario, vhost: str) -> None:
        self.socket = socket.create_connection((HOST, run.options.stomp), TIMEOUT)
        self.mebibyte = stomp.frame("SEND", bytes(60 << 10), destination="/topic/nowhere", transaction="t", content_length=60 << 10) * 17
        self.client = stomp.Raw(self.socket)
        self.client.connect(host=vhost, login="guest", passcode="guest")
        self.client.call("BEGIN", transaction="t")

    def commit(self) -> None:
        self.client.call("COMMIT", transaction="t")


Transaction = AmqpTransaction | StompTransaction


def fill(transaction: Transaction, mebibytes: int) -> None:
    for _ in range(mebibytes):
        transaction.socket.sendall(transaction.mebibyte)


def transactions(run: Scenario, vhost: str) -> None:
    """Together they exceed the watermark, and each of them commits."""

    def work(transaction: Transaction) -> None:
        fill(transaction, 50)
        time.sleep(0.2)
        transaction.commit()

    with ThreadPoolExecutor(8) as pool:
        commits = pool.map(work, [kind(run, vhost) for kind in (AmqpTransaction, StompTransaction) * 4])
        check_neighbour(run)
        run.equal("commits", len(list(commits)), 8)


def idle(run: Scenario, vhost: str) -> None:
    """One thread fills transactions of nearly the largest size, and leaves each open while it fills the next."""
    opened = [kind(run, vhost) for kind in (AmqpTransaction, StompTransaction) * 2]
    for transaction in opened:
        fill(transaction, 125)
    check_neighbour(run)
    for transaction in reversed(opened):
        transaction.commit()


def channels(run: Scenario, vhost: str) -> None:
    """The transactions of one connection exceed the watermark together. Those that commit arrive whole and in order."""
    connection = run.connect(virtual_host=vhost, heartbeat=0)
    reader = connection.channel()
    reader.queue_declare("q", durable=True, arguments=scenario.QUORUM)
    writers = [connection.channel() for _ in range(40)]
    for writer in writers:
        writer.tx_select()
    text = StompTransaction(run, vhost)

    def bodies(writer: int) -> Iterable[bytes]:
        return (b"%3d %3d " % (writer, n) * (1, 1000, 50_000)[n % 3] for n in range(60))

    for row in zip(*map(bodies, range(40)), strict=True):
        for writer, body in zip(writers, row, strict=True):
            writer.basic_publish("", "q", body)
    for body in bodies(40):
        text.socket.sendall(stomp.frame("SEND", body, destination="/amq/queue/q", transaction="t"))
    check_neighbour(run)

    for writer in writers[1:-1]:
        writer.tx_rollback()
    for writer in writers:
        writer.tx_commit()
    text.commit()
    expected = [*bodies(0), *bodies(39), *bodies(40)]
    run.equal("committed messages", reader.queue_declare("q", passive=True).method.message_count, len(expected))
    _, deliveries = scenario.consume_within(reader, "q", len(expected), TIMEOUT, True)
    run.check("their bodies", [body for _, _, body in deliveries] == expected)


def crowd(run: Scenario, vhost: str) -> None:
    """Hundreds of connections each have a transaction of long frames open, and none keeps the buffer of such a frame."""
    opened = [AmqpTransaction(run, vhost) for _ in range(900)]
    batch = message("nowhere", 130_000) * 5
    with ThreadPoolExecutor(len(opened)) as pool:
        list(pool.map(lambda transaction: transaction.socket.sendall(batch), opened))
        check_neighbour(run)
        list(pool.map(AmqpTransaction.commit, opened))


def uploads(run: Scenario, vhost: str) -> None:
    """Large messages fill the intake, and never end. The neighbour does not wait until their clients are closed."""
    clients = [connect(run, vhost) for _ in range(40)]
    unfinished = message("nowhere", 12 * MIB)[:-1]
    offer((client.socket, unfinished) for client in clients)
    check_neighbour(run)
    run.equal("closed uploads", select.select([client.socket for client in clients], [], [], 0)[0], [])
    for client in clients:
        client.socket.close()


def bindings(run: Scenario, vhost: str) -> None:
    """A burst is so slow to route that it is interrupted many times. It stays whole and in order, although its client has left."""
    channel = run.connect(virtual_host=vhost, heartbeat=0).channel()
    channel.queue_declare("q", durable=True)
    ends = {"source": "amq.match", "destination": "q", "destination_type": "queue", "routing_key": ""}
    api(run, "POST", f"definitions/{vhost}", {"bindings": [{**ends, "arguments": {"n": str(n)}} for n in range(1000)]})

    def numbered(number: bytes) -> bytes:
        table = wire.long_string(wire.short_string("n") + b"S" + wire.long_string(number))
        header = wire.frame(wire.HEADER, 1, struct.pack(">HHQH", 60, 0, len(number), 0x2000) + table)
        return wire.publish(1, "amq.match", "") + header + wire.frame(wire.BODY, 1, number)

    numbers = [b"%d" % n for n in range(1000)]
    with connect(run, vhost) as client:
        client.send(b"".join(map(numbered, numbers)))
    _, deliveries = scenario.consume_within(channel, "q", len(numbers), TIMEOUT, True)
    run.equal("the burst", [body for _, _, body in deliveries], numbers)


def publishers(run: Scenario, vhost: str) -> None:
    """Hundreds of busy connections run into a quota."""
    api(run, "PUT", f"vhost-limits/{vhost}/max-bytes", {"value": 20 * MIB})
    channel = run.connect(virtual_host=vhost, heartbeat=0).channel()
    channel.queue_declare("q", durable=True, arguments=scenario.QUORUM)
    channel.queue_bind("q", "amq.topic")

    small, medium = message("q", 2000) * 500, mqtt.packet(0x30, mqtt.text("q") + bytes(200_000)) * 5
    loads = [(connect(run, vhost).socket, small) for _ in range(400)]
    for number in range(200):
        device = mqtt.Raw(run.options.mqtt, 4)
        device.send(device.connect_packet(str(number), f"{vhost}:guest"))
        run.equal("the CONNACK", device.connack(), 0)
        loads.append((device.socket, medium))

    offer(loads)
    run.check("the quota", eventually(lambda: api(run, "GET", f"vhosts/{vhost}")["quota_used_bytes"] >= 20 * MIB, TIMEOUT, 0.2))
    check_neighbour(run)


CASES = {case.__name__: case for case in (transactions, idle, channels, crowd, uploads, bindings, publishers)}


def main(run: Scenario) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    for name in run.options.cases.split(","):
        api(run, "PUT", f"vhosts/{name}", {})
        api(run, "PUT", f"permissions/{name}/guest", dict.fromkeys(["configure", "write", "read"], ".*"))
        CASES[name](run, name)


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--cases", required=True)
    for name in ("mqtt", "stomp", "http"):
        parser.add_argument(f"--{name}", type=int, required=True)


if __name__ == "__main__":
    scenario.run("tenants", main, arguments)
