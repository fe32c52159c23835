"""Cuts the power of three nodes' disks at once, again and again, under small and 100 KiB messages to quorum queues.

A share of the unflushed sectors is lost. Every node must start again, and every confirmed message must arrive whole.
"""

import argparse
import itertools
import random
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import brokers
import pika
from brokers import NODES, Warren
from hardware import SMALL, STANDARD, UNLIMITED, cut_power
from pika.adapters.select_connection import IOLoop
from pika.channel import Channel
from pika.spec import Basic

# The size of each queue's messages. At first, each node leads one queue of each size.
QUEUES = {f"{size}-{node}": size for size in (100, 102_400) for node in NODES}
# Consumers keep these short, so that cuts also hit the removal of old entries. In the others no delivery can hide a loss.
CONSUMED = [queue for queue in QUEUES if queue.endswith("-0")]
WINDOW = 10
# Unequal disks let a leader run ahead of its followers, or behind them.
SPEEDS = [STANDARD, STANDARD, SMALL, STANDARD._replace(latency_ms=40)]
LOST_SHARES = [0.02, 0.3, 0.7, 1]
# For this long after a cut, the nodes still run and can confirm what they should not.
AFTERMATH_SECONDS = 0.3
TIMEOUT_SECONDS = 60


def body_of(queue: str, number: int) -> bytes:
    return number.to_bytes(8, "big") + random.Random(number).randbytes(QUEUES[queue] - 8)


class Ledger:
    """The numbers of the messages that were confirmed, and of those that have arrived."""

    def __init__(self) -> None:
        self.numbers = itertools.count()
        self.confirmed: dict[str, set[int]] = {queue: set() for queue in QUEUES}
        self.arrived: set[int] = set()
        self.corrupt = 0

    def receive(self, queue: str, body: bytes) -> int:
        number = int.from_bytes(body[:8], "big")
        self.corrupt += body != body_of(queue, number)
        self.arrived.add(number)
        return number


class Client:
    """Keeps a window of publishes open to one queue, until its node is gone."""

    def __init__(self, loop: IOLoop, node: int, queue: str, ledger: Ledger) -> None:
        self.queue = queue
        self.ledger = ledger
        self.tags = itertools.count(1)
        self.unconfirmed: dict[int, int] = {}
        self.has_confirm = False
        self.connection = pika.SelectConnection(
            pika.URLParameters(brokers.uri(node)),
            on_open_callback=lambda connection: connection.channel(on_open_callback=self.on_channel),
            custom_ioloop=loop,
        )

    def on_channel(self, channel: Channel) -> None:
        self.channel = channel
        if self.queue in CONSUMED:
            channel.basic_qos(prefetch_count=WINDOW)
            channel.basic_consume(self.queue, self.on_delivery)
        channel.confirm_delivery(self.on_confirm, callback=lambda _: self.publish())

    def publish(self) -> None:
        while len(self.unconfirmed) < WINDOW:
            number = next(self.ledger.numbers)
            self.unconfirmed[next(self.tags)] = number
            self.channel.basic_publish("", self.queue, body_of(self.queue, number), pika.BasicProperties(delivery_mode=2))

    def on_confirm(self, frame: pika.frame.Method) -> None:
        last = frame.method.delivery_tag
        tags = [tag for tag in self.unconfirmed if tag <= last] if frame.method.multiple else [last]
        numbers = [self.unconfirmed.pop(tag) for tag in tags]
        if isinstance(frame.method, Basic.Ack):
            self.ledger.confirmed[self.queue].update(numbers)
            self.has_confirm = True
        self.publish()

    def on_delivery(self, channel: Channel, method: Basic.Deliver, _properties: pika.BasicProperties, body: bytes) -> None:
        self.ledger.receive(self.queue, body)
        channel.basic_ack(method.delivery_tag)


def run_for(loop: IOLoop, seconds: float) -> None:
    loop.call_later(seconds, loop.stop)
    loop.start()


def run_until(loop: IOLoop, what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        run_for(loop, 0.005)


def cut_under_load(cluster: Warren, ledger: Ledger, rng: random.Random) -> int:
    """Returns how many sectors have been lost so far."""
    for disk in cluster.disks:
        disk.set_speed(rng.choice(SPEEDS))

    with closing(IOLoop()) as loop:
        clients = [Client(loop, rng.choice(NODES), queue, ledger) for queue in QUEUES]
        run_until(loop, "every queue confirms", lambda: all(client.has_confirm for client in clients))
        run_for(loop, rng.uniform(0.2, 3))
        assert not any(node.has_exited() for node in cluster.nodes), "a node has ended by itself"

        # On a busy machine the disks are idle most of the time, and a cut would find nothing to lose.
        run_until(loop, "two disks are writing", lambda: sum(disk.has_unflushed_writes() for disk in cluster.disks) >= 2)
        lost_sectors = cut_power(cluster.disks, rng.choice(LOST_SHARES), rng)
        run_for(loop, AFTERMATH_SECONDS)
        cluster.power_off()
        run_until(loop, "the connections have ended", lambda: all(client.connection.is_closed for client in clients))
    return lost_sectors


def drain(node: int, queue: str, ledger: Ledger) -> None:
    missing = ledger.confirmed[queue] - ledger.arrived
    if not missing:
        return

    with brokers.connect(node) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=100)
        for method, _, body in channel.consume(queue, inactivity_timeout=TIMEOUT_SECONDS):
            assert method, f"{len(missing)} confirmed messages of queue {queue} are lost, such as {sorted(missing)[:10]}"
            missing.discard(ledger.receive(queue, body))
            channel.basic_ack(method.delivery_tag)
            if not missing:
                return
    raise AssertionError(f"the consumer of queue {queue} was cancelled")


def recover(cluster: Warren, queues: list[str], ledger: Ledger, rng: random.Random) -> None:
    """Drains the queues with only two nodes: the third must not be the only one that has a confirmed message."""
    for disk in cluster.disks:
        disk.set_speed(UNLIMITED)
        disk.mount()
        disk.trim()

    *majority, last = rng.sample(NODES, len(NODES))
    cluster.start(majority)
    for queue in queues:
        drain(majority[0], queue, ledger)
    assert not ledger.corrupt, f"{ledger.corrupt} messages are corrupt"
    cluster.start([last])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--cuts", type=int, default=20)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--node-option", action="append", default=[], help="with =--unsafe-no-fsync, a test build must fail")
    options = parser.parse_args()
    rng = random.Random(options.seed)
    ledger = Ledger()

    with brokers.warren(options.binary, options.node_option) as cluster:
        brokers.declare(list(QUEUES))
        for cut in range(1, options.cuts + 1):
            lost_sectors = cut_under_load(cluster, ledger, rng)
            # Some backlogs have to outlast several cuts.
            recover(cluster, [queue for queue in QUEUES if cut == options.cuts or rng.random() < 0.5], ledger, rng)
            confirmed = sum(len(numbers) for numbers in ledger.confirmed.values())
            print(f"cut {cut}: {confirmed} messages confirmed and {lost_sectors} sectors lost so far", flush=True)
    print("every node started again, and every confirmed message arrived")


if __name__ == "__main__":
    main()
