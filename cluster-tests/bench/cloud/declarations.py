"""A round of bench.py in which one node's disk stalls while a client of a healthy node declares classic queues.

A publisher on the stalled node sends to a quorum queue that the healthy node leads. That queue has a majority without
the stalled disk, so a long wait for a confirm shows that the declarations have held the publisher.
"""

import math
import time
from enum import Enum, auto
from multiprocessing.pool import ThreadPool
from typing import NamedTuple

import brokers
import pika
from brokers import NODES, Cluster
from hardware import STANDARD, UNLIMITED

STALL_SECONDS = 40
DECLARATIONS = 1000
# The declarations are spread over this share of the stall, since a broker may cope only with a stall's first seconds.
# The rest of the stall lets late declarations catch up.
DECLARING_SHARE = 0.75
BODY = bytes(1024)
PUBLISH_PAUSE_SECONDS = 0.005
WARMUP_SECONDS = 2
# How long after the stall a client may still wait before the round fails.
GRACE_SECONDS = 120


class Role(Enum):
    """The stalled node's role in the metadata's Raft group when the stall begins."""

    FOLLOWER = auto()
    LEADER = auto()


class Wait(NamedTuple):
    """When a request was sent and answered, on the monotonic clock."""

    sent: float
    answered: float

    @property
    def milliseconds(self) -> float:
        return (self.answered - self.sent) * 1000


def publish(node: int, queue: str, until: float) -> list[Wait]:
    """Publishes one message at a time. A message that is rejected or returned raises an error."""
    waits = []
    with brokers.connect(node) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        while (sent := time.monotonic()) < until:
            channel.basic_publish("", queue, BODY, pika.BasicProperties(delivery_mode=2), mandatory=True)
            waits.append(Wait(sent, time.monotonic()))
            time.sleep(PUBLISH_PAUSE_SECONDS)
    return waits


def declare(node: int, queues: list[str], until: float) -> list[Wait]:
    """Declares the queues one at a time, at a steady rate. Gives up the remaining queues when the time is over."""
    began = time.monotonic()
    interval = (until - began) * DECLARING_SHARE / len(queues)
    waits = []
    with brokers.connect(node) as connection:
        channel = connection.channel()
        for number, queue in enumerate(queues):
            time.sleep(max(0, began + number * interval - time.monotonic()))
            sent = time.monotonic()
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "classic"})
            waits.append(Wait(sent, time.monotonic()))
            if waits[-1].answered >= until:
                break
    return waits


def summarize(confirms: list[Wait], declared: list[Wait], stall_start: float, stall_end: float) -> dict[str, float]:
    """Leaves out the warm-up. A wait that outlasts the stall counts in full."""
    confirms = [wait for wait in confirms if wait.answered > stall_start]
    slowest = max(confirms, key=lambda wait: wait.milliseconds)
    return {
        "max_ms": slowest.milliseconds,
        # The time into the stall tells a handover of the metadata from a later hold.
        "max_at_seconds": slowest.sent - stall_start,
        "confirmed_in_stall": sum(wait.answered < stall_end for wait in confirms),
        "declared_in_stall": sum(wait.answered < stall_end for wait in declared),
        "declaration_max_ms": max(wait.milliseconds for wait in declared),
    }


def run_round(cluster: Cluster, role: Role, queue: str, scale: float) -> dict[str, float]:
    """Measures one stall. `scale` multiplies both its length and the number of declarations."""
    leader = cluster.metadata_leader()
    stalled = leader if role is Role.LEADER else (leader + 1) % len(NODES)
    healthy = (stalled + 1) % len(NODES)
    seconds = STALL_SECONDS * scale
    new_queues = [f"{queue}-{number + 1}" for number in range(math.ceil(DECLARATIONS * scale))]

    # The new queues are to load the metadata, and not the stalled node's Raft log. RabbitMQ's have one copy anyway.
    if isinstance(cluster, brokers.Warren):
        cluster.keep_on_one_node(f"^{queue}-")

    # The node that declares a queue leads it.
    with brokers.connect(healthy) as connection:
        connection.channel().queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
    # A declaration returns before the last replica has started.
    time.sleep(1)

    for disk in cluster.disks:
        disk.set_speed(STANDARD)
    try:
        # Unlike an executor, this pool does not wait for a client that hangs.
        with ThreadPool(2) as clients:
            start = time.monotonic() + WARMUP_SECONDS
            end = start + seconds
            confirms = clients.apply_async(publish, (stalled, queue, end))
            time.sleep(WARMUP_SECONDS)

            cluster.disks[stalled].stall(seconds)
            declared = clients.apply_async(declare, (healthy, new_queues, end))
            return summarize(confirms.get(seconds + GRACE_SECONDS), declared.get(GRACE_SECONDS), start, end)
    finally:
        for disk in cluster.disks:
            disk.set_speed(UNLIMITED)
        brokers.delete(healthy, [queue, *new_queues])
        for disk in cluster.disks:
            disk.trim()
