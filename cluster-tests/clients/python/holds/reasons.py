"""Holds a worker's publishes for each reason on each protocol.

The node must name the reason, go on delivering and sending heartbeats, and release the consumers of a worker that dies.
"""

import argparse
import json
import re
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pika
import scenario
import wire
from harness.api import expect
from harness.wait import eventually

from holds.workers import Amqp091, Amqp10, Mqtt, Stomp, Stream, Worker

ROUTED = (Amqp091, Amqp10, Mqtt, Stomp)
ALL = (*ROUTED, Stream)
# A message above 256 KiB needs room in the intake.
LARGE = bytes(280_000)


def ports_of(worker: Worker) -> tuple[int, int]:
    """The client's port and the node's. Clients of different listeners can get the same port from the kernel."""
    return worker.socket.getsockname()[1], worker.socket.getpeername()[1]


class Node:
    def __init__(self, run: scenario.Scenario) -> None:
        self.run = run
        self.ports = {"amqp": run.ports[0], **run.options.listeners}
        self.channel = run.connect(heartbeat=0).channel()
        self.channel.confirm_delivery()

    def until(self, what: str, condition: Callable[[], object]) -> None:
        self.run.check(what, eventually(condition, 60, every=0.01))

    def command(self, line: str) -> str:
        directory = self.run.options.directory
        (directory / "draft").write_text("\n".join(line.split()))
        command = (directory / "draft").rename(directory / "command")
        self.until(line, lambda: not command.exists())
        return (directory / "output").read_text()

    def get(self, listener: str, path: str) -> str:
        return expect(self.ports[listener], "GET", f"/{path}").text

    def reasons(self) -> dict[tuple[int, int], str | None]:
        """The reason of each connection, by its `ports_of`."""
        rows = json.loads(self.get("http", "api/connections"))
        return {(row["peer_port"], row["port"]): row.get("hold_reason") for row in rows}

    def held_seconds(self, reason: str) -> float:
        sample = rf'warren_publishers_held_seconds_total{{reason="{reason}"}} (\S+)'
        return float(re.findall(sample, self.get("metrics", "metrics"))[0])

    def declare(self, name: str, protocol: type[Worker]) -> None:
        for queue in (f"{name}-jobs", f"{name}-results"):
            kind = "stream" if protocol is Stream else "quorum"
            self.channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})
            self.channel.queue_bind(queue, "amq.topic", queue)


Cause = Callable[[Node], AbstractContextManager[None]]


def setting(command: str, during: str, after: str) -> Cause:
    @contextmanager
    def cause(node: Node) -> Iterator[None]:
        node.command(f"{command} {during}")
        yield
        node.command(f"{command} {after}")

    return cause


@contextmanager
def full_intake(node: Node) -> Iterator[None]:
    """Stalled messages besides the largest take twice the intake's 12 MiB, so only the largest may grow."""
    with ExitStack() as clients:
        for size in (15 << 20, 12 << 20, (12 << 20) + 100_000):
            client = clients.enter_context(wire.Wire(node.ports["amqp"]))
            client.handshake()
            client.open_channel()
            client.send(wire.publish(1, "", "nowhere") + wire.content(1, bytes(size))[:-1])
        yield


class Hold(NamedTuple):
    reason: str
    cause: Cause
    protocols: tuple[type[Worker], ...]
    # An alarm or a quota may drop the last frames of a client that leaves. The other holds must apply them.
    blocks: bool = False
    # The cause also stops the queue of jobs, so jobs move only before and after the hold.
    stops_jobs: bool = False


HOLDS = [
    Hold("memory_alarm", setting("set_vm_memory_high_watermark absolute", "1MB", "2GB"), ROUTED, blocks=True),
    Hold("disk_alarm", setting("set_disk_free_limit", "1000000GB", "1MB"), ALL, blocks=True),
    Hold("quota", setting("set_vhost_limits", '{"max-bytes":0}', '{"max-bytes":-1}'), ALL, blocks=True),
    Hold("metadata", setting("failpoint metadata.behind", "return", "off"), ROUTED),
    Hold("queues", setting("failpoint queue.confirm", "return", "off"), ROUTED),
    Hold("queues", setting("failpoint wal.fsync", "pause", "off"), (Stream,), stops_jobs=True),
    Hold("intake", full_intake, ALL),
]


def hang_up(worker: Worker) -> None:
    worker.socket.shutdown(socket.SHUT_RDWR)


class Case:
    """Jobs pass from a first worker to the held one and on to a spare, so that no publish is needed during the hold."""

    def __init__(self, node: Node, hold: Hold, protocol: type[Worker]) -> None:
        self.node = node
        self.hold = hold
        self.protocol = protocol
        self.name = f"{hold.reason}-{protocol.__name__}"
        self.jobs = [b"active"] if protocol is Stream else [b"done", b"unfinished"]
        self.published = 0
        self.unsent = b""
        self.sending = threading.Lock()

        node.declare(self.name, protocol)
        self.first = protocol(node.ports, self.name)
        for job in self.jobs:
            self.add_job(job)
        self.take_jobs(self.first, self.jobs)
        self.worker = protocol(node.ports, self.name, publishes=True)
        self.worker.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.ports = ports_of(self.worker)
        threading.Thread(target=self.send_heartbeats, daemon=True).start()
        self.publish()
        self.await_results()

    def send(self, encoded: bytes, unsent: bytes = b"") -> None:
        """Sends frames. The last one stays incomplete until the next call if some of it is `unsent`."""
        with self.sending:
            self.worker.socket.sendall(self.unsent + encoded)
            self.unsent = unsent

    def send_heartbeats(self) -> None:
        with suppress(OSError):
            while self.worker.HEARTBEAT:
                with self.sending:
                    self.worker.socket.sendall(b"" if self.unsent else self.worker.HEARTBEAT)
                time.sleep(0.5)

    def add_job(self, body: bytes) -> None:
        self.node.channel.basic_publish("amq.topic", f"{self.name}-jobs", body, pika.BasicProperties(delivery_mode=2))

    def take_jobs(self, worker: Worker, expected: list[bytes]) -> list[bytes]:
        taken = [worker.take_job() for _ in expected]
        self.node.run.equal(f"{self.name}: the jobs", [body for body, _ in taken], expected)
        return [acknowledgement for _, acknowledgement in taken]

    def publish(self, body: bytes = b"result") -> None:
        encoded = self.worker.result(body)
        self.send(encoded)
        self.published += bool(encoded)

    def await_results(self) -> None:
        def count() -> int:
            return self.node.channel.queue_declare(f"{self.name}-results", passive=True).method.message_count

        self.node.until(f"{self.name}: all results arrive", lambda: count() == self.published)

    def push(self) -> None:
        """Publishes more, as far as the protocol allows it and the hold needs it."""
        if self.hold.reason == "intake":
            if not self.unsent:
                encoded = self.worker.result(LARGE)
                self.send(encoded[:-1], unsent=encoded[-1:])
                self.published += 1
        elif self.hold.reason == "queues" and self.published == 1 and self.protocol not in (Amqp10, Stream):
            # Fill the queue's window of 2 MiB. Its window of requests would open again when a resend merges them.
            self.publish(bytes(2_200_000))
        elif self.hold.reason == "queues":
            # Exceed a stream connection's ten credits at once, so that no shorter hold is taken for the lasting one.
            for _ in range(20):
                self.publish()
        elif not (self.protocol is Amqp10 and self.hold.blocks):
            self.publish()

    def is_held_after_push(self) -> bool:
        self.push()
        return self.node.reasons()[self.ports] == self.hold.reason

    def deliver(self) -> None:
        self.push()
        hang_up(self.first)
        self.acknowledgements = self.take_jobs(self.worker, self.jobs)

    def await_heartbeat(self) -> None:
        # No ping can be sent in the middle of a packet.
        if not (self.protocol is Mqtt and self.unsent):
            self.worker.await_heartbeat()
        self.node.run.equal(f"{self.name}: the reason", self.node.reasons()[self.ports], self.hold.reason)

    def die(self) -> None:
        if not self.hold.blocks:
            self.send(self.acknowledgements[0])
        hang_up(self.worker)

    def take_over(self) -> None:
        self.spare = self.protocol(self.node.ports, self.name)
        self.take_jobs(self.spare, self.jobs if self.hold.blocks else self.jobs[-1:])

    def finish(self) -> None:
        self.node.until(f"{self.name}: the connection ends", lambda: self.ports not in self.node.reasons())
        # A stream connection ends at its first failed write, and then drops the unconfirmed publishes that it holds.
        if not self.hold.blocks and self.protocol is not Stream:
            self.await_results()
        if self.protocol is not Stream:
            # The acknowledged job would come before this one if it had been requeued.
            self.add_job(b"last")
            self.take_jobs(self.spare, [b"last"])
        hang_up(self.spare)


def check_hold(node: Node, hold: Hold) -> None:
    cases = [Case(node, hold, protocol) for protocol in hold.protocols]

    def each(*steps: Callable[[Case], None]) -> None:
        for step in steps:
            for case in cases:
                step(case)

    if hold.stops_jobs:
        each(Case.deliver, Case.await_results)
    with hold.cause(node):
        for case in cases:
            node.until(f"{case.name}: the API names the reason", case.is_held_after_push)
        before = node.held_seconds(hold.reason)
        for case in cases:
            listing = node.command(case.protocol.LISTING).splitlines()
            state = "flow" if not hold.blocks else "blocking" if case.protocol is Amqp10 else "blocked"
            node.run.check(f"{case.name}: the listing", f"{state}\t{hold.reason}" in listing, listing)
        node.run.check(f"{hold.reason}: the metric grows", node.held_seconds(hold.reason) > before)

        if hold.stops_jobs:
            each(Case.await_heartbeat, Case.die)
        else:
            each(Case.deliver, Case.await_heartbeat, Case.die, Case.take_over)
    if hold.stops_jobs:
        each(Case.take_over)
    each(Case.finish)


def check_unread_replies(node: Node, protocol: type[Worker]) -> None:
    """A client that does not read can get neither deliveries nor heartbeats, so only the reason and its end count."""
    name = f"client-{protocol.__name__}"
    node.declare(name, protocol)
    worker = protocol(node.ports, name)
    ports = ports_of(worker)
    worker.socket.settimeout(0.05)
    unsent = bytearray()

    def is_held() -> bool:
        with suppress(TimeoutError):
            for _ in range(100):
                unsent.extend(b"" if unsent else worker.request())
                del unsent[:worker.socket.send(unsent)]
        return node.reasons()[ports] == "client"

    node.until(f"{name}: the API names the reason", is_held)
    socket.close(worker.socket.detach())
    node.until(f"{name}: the connection ends", lambda: ports not in node.reasons())


def main(run: scenario.Scenario) -> None:
    node = Node(run)
    for hold in HOLDS:
        check_hold(node, hold)
    for protocol in ALL:
        check_unread_replies(node, protocol)


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--listeners", type=json.loads, help="the node's other ports by name, as JSON")
    parser.add_argument("--directory", type=Path, help="where the test takes commands for the node")


if __name__ == "__main__":
    scenario.run("held_publishes", main, arguments)
