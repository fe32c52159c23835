"""Loads that are larger than a node's memory. The caller watches the nodes."""

import argparse
import base64
import itertools
import json
import os
import random
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pika
import scenario
from freezing import freeze
from harness.api import open_request
from harness.wait import eventually
from pika.adapters.blocking_connection import BlockingChannel
from scenario import QUORUM, Scenario

PERSISTENT = pika.BasicProperties(delivery_mode=2)
AT_LEAST_ONCE = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
TO_Q = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
# Of a prime length, so that a misplaced part of a body shows.
PATTERN = bytes(range(251))


def body_of(size: int) -> bytes:
    return (PATTERN * (size // len(PATTERN) + 1))[:size]


def declare(run: Scenario, *queues: str) -> BlockingChannel:
    """A channel in confirm mode that has declared these quorum queues."""
    channel = run.connect(run.options.node, heartbeat=0).channel()
    channel.confirm_delivery()
    for queue in queues:
        channel.queue_declare(queue, durable=True, arguments=QUORUM)
    return channel


def ready(channel: BlockingChannel, queue: str) -> int:
    return channel.queue_declare(queue, passive=True).method.message_count


def publish(run: Scenario) -> None:
    channel, body = declare(run, "q"), body_of(run.options.size)
    for _ in range(run.options.count):
        channel.basic_publish("", "q", body, PERSISTENT)


def consume(run: Scenario, queue: str = "q") -> None:
    channel = declare(run)
    channel.basic_qos(prefetch_count=100)
    intact = 0
    for method, _, body in itertools.islice(channel.consume(queue, inactivity_timeout=120), run.options.count):
        if method is None:
            break
        intact += body == body_of(len(body))
        channel.basic_ack(method.delivery_tag)
    run.equal("intact messages", intact, run.options.count)
    channel.close()


def fanout(run: Scenario) -> None:
    queues = [f"q{n}" for n in range(run.options.count)]
    channel, body = declare(run, *queues), body_of(run.options.size)
    for queue in queues:
        channel.queue_bind(queue, "amq.fanout")
    channel.basic_publish("amq.fanout", "", body, PERSISTENT)
    run.equal("messages per queue", {ready(channel, queue) for queue in queues}, {1})
    run.check("the body is intact", channel.basic_get(queues[-1])[2] == body)


def flood(run: Scenario) -> None:
    """Fills each queue from a connection of its own without confirms, then drains them."""
    queues = [f"q{n}" for n in range(run.options.queues)]
    declare(run, *queues)

    def fill(queue: str) -> None:
        channel, body = run.connect(heartbeat=0).channel(), body_of(run.options.size)
        for _ in range(run.options.count):
            channel.basic_publish("", queue, body, PERSISTENT)

    with ThreadPoolExecutor(len(queues)) as pool:
        list(pool.map(fill, queues))
        list(pool.map(lambda queue: consume(run, queue), queues))


def interleave(run: Scenario) -> None:
    channel, body = declare(run, "large", "q"), body_of(run.options.size)
    for _ in range(run.options.count):
        channel.basic_publish("", "large", body, PERSISTENT)
        for _ in range(3):
            channel.basic_publish("", "q", body_of(10), PERSISTENT)
    channel.queue_delete("large")


def expire(run: Scenario) -> None:
    """Messages do not expire while a consumer holds them, so all expire when it requeues them."""
    channel, body = declare(run, "q"), body_of(run.options.size)
    channel.queue_declare("source", durable=True, arguments=QUORUM | TO_Q)
    for _ in range(run.options.count):
        channel.basic_publish("", "source", body, pika.BasicProperties(expiration="3000"))
        channel.basic_get("source")
    channel.connection.sleep(3)
    channel.basic_nack(multiple=True)
    run.check("all are dead-lettered", eventually(lambda: ready(channel, "q") == run.options.count, 300))


def reject(run: Scenario) -> None:
    """One nack lets the backlogs of many queues of all kinds die at once."""
    channel, body = declare(run, "q"), body_of(run.options.size)
    queues = [f"source{n}" for n in range(run.options.queues)]
    for queue, kind in zip(queues, itertools.cycle([QUORUM, QUORUM | AT_LEAST_ONCE, {"x-queue-type": "classic"}])):
        channel.queue_declare(queue, durable=True, arguments=kind | TO_Q)
        channel.queue_bind(queue, "amq.fanout")
    for _ in range(run.options.count // len(queues)):
        channel.basic_publish("amq.fanout", "", body, PERSISTENT)
        for queue in queues:
            channel.basic_get(queue)
    channel.basic_nack(multiple=True, requeue=False)
    run.check("all are dead-lettered", eventually(lambda: ready(channel, "q") == run.options.count, 300))


def keep(run: Scenario) -> None:
    """Several queues keep dead letters for an exchange that appears later."""
    channel, body = declare(run, "q"), body_of(run.options.size)
    to_late = {"x-dead-letter-exchange": "late", "x-message-ttl": 0}
    for queue in (f"source{n}" for n in range(run.options.queues)):
        channel.queue_declare(queue, durable=True, arguments=QUORUM | AT_LEAST_ONCE | to_late)
        channel.queue_bind(queue, "amq.fanout")
    for _ in range(run.options.count // run.options.queues):
        channel.basic_publish("amq.fanout", "", body, PERSISTENT)
    channel.exchange_declare("late", "fanout")
    channel.queue_bind("q", "late")
    consume(run)


class Mixed:
    """Publishers and consumers on all nodes, which move on when theirs is killed."""

    def __init__(self, run: Scenario) -> None:
        self.run = run
        self.direct = ["d0", "d1", "d2"]
        self.fanned = [f"f{n}" for n in range(12)]
        self.numbers = itertools.count()
        self.confirmed: dict[tuple[str, str], int] = {}
        self.received: set[tuple[str, str]] = set()
        self.published = threading.Event()
        self.consumed = threading.Event()

    def persist(self, work: Callable[[BlockingChannel], None], first_node: int) -> None:
        for node in itertools.count(first_node):
            try:
                with pika.BlockingConnection(self.run.parameters(node)) as connection:
                    return work(connection.channel())
            except (pika.exceptions.AMQPError, pika.adapters.utils.connection_workflow.AMQPConnectorException, OSError):
                time.sleep(0.1)

    def publish(self, channel: BlockingChannel) -> None:
        channel.confirm_delivery()
        while not self.published.is_set():
            number = next(self.numbers)
            draw = random.Random(number)
            size = max(10, self.run.options.size >> draw.randrange(22))
            queues = self.fanned if draw.random() < 0.1 else [draw.choice(self.direct)]
            properties = pika.BasicProperties(delivery_mode=2, message_id=str(number))
            channel.basic_publish("amq.fanout" if queues is self.fanned else "", queues[0], body_of(size), properties)
            self.confirmed.update({(queue, str(number)): size for queue in queues})

    def consume(self, channel: BlockingChannel) -> None:
        def take(_: BlockingChannel, method: pika.spec.Basic.Deliver, sent: pika.BasicProperties, body: bytes) -> None:
            if body == body_of(len(body)):
                self.received.add((method.consumer_tag, sent.message_id))
            channel.basic_ack(method.delivery_tag)

        channel.basic_qos(prefetch_count=10)
        for queue in self.direct + self.fanned:
            channel.basic_consume(queue, take, consumer_tag=queue)
        while not self.consumed.is_set():
            channel.connection.process_data_events(time_limit=0.1)


def mixed(run: Scenario) -> None:
    """Publishes for `--count` seconds. Queue `q` tells the caller that it has begun."""
    load = Mixed(run)
    channel = declare(run, *load.direct, *load.fanned)
    for queue in load.fanned:
        channel.queue_bind(queue, "amq.fanout")
    declare(run, "q")
    run.close()
    pool = ThreadPoolExecutor(6)
    publishers = [pool.submit(load.persist, load.publish, node) for node in range(3)]
    consumers = [pool.submit(load.persist, load.consume, node) for node in range(3)]
    time.sleep(run.options.count)
    load.published.set()
    for publisher in publishers:
        publisher.result()
    eventually(lambda: all(key in load.received for key in load.confirmed), 400)
    load.consumed.set()
    for consumer in consumers:
        consumer.result()
    run.facts["confirmed_mib"] = sum(load.confirmed.values()) >> 20
    run.check("messages were confirmed", load.confirmed)
    run.equal("confirmed and not received", len(load.confirmed.keys() - load.received), 0)


def keys(run: Scenario, kind: str = "quorum") -> None:
    """Leaves `count` deduplication keys in each of many empty queues, and one in the queue `few`."""
    channel = declare(run)
    queues = [f"q{n}" for n in range(run.options.queues)]
    for queue in [*queues, "few"]:
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind, "x-message-deduplication": True, "x-cache-ttl": 86_400_000})
    for queue in queues:
        channel.queue_bind(queue, "amq.fanout")

    def keyed(number: int) -> pika.BasicProperties:
        return pika.BasicProperties(headers={"x-deduplication-header": number})

    channel.basic_publish("", "few", b"", keyed(0))
    batches = channel.connection.channel()
    batches.tx_select()
    for first in range(0, run.options.count, 500):
        for number in range(first, first + 500):
            batches.basic_publish("amq.fanout", "", b"", keyed(number))
        batches.tx_commit()
    run.equal("purged per queue", {channel.queue_purge(queue).method.message_count for queue in queues}, {run.options.count})

    channel.basic_publish("amq.fanout", "", b"", keyed(run.options.count - 1))
    run.equal("duplicates of the newest message", sum(ready(channel, queue) for queue in queues), 0)


def classic_keys(run: Scenario) -> None:
    keys(run, "classic")


def export(run: Scenario) -> None:
    """Downloads the queue `q` eight times at once, with clients that pause before they read."""
    payload = base64.b64encode(body_of(run.options.size)).decode()

    def download(_: int) -> int:
        with open_request(run.options.http, "GET", "queues/%2F/q/export", timeout=600) as response:
            assert response.status == 200, response.read()
            time.sleep(1)
            return sum(json.loads(line)["payload"] == payload for line in response.read().splitlines())

    with ThreadPoolExecutor(8) as pool:
        run.equal("intact messages per download", set(pool.map(download, range(8))), {run.options.count})


def paused_peer(run: Scenario) -> None:
    """Many clients of the first node publish to a queue that only the frozen second node has. One more publishes elsewhere."""
    body = body_of(run.options.size)
    run.connect(1, heartbeat=0).channel().queue_declare("paused", durable=True)
    bystander, *channels = (declare(run) for _ in range(1 + run.options.count))
    bystander.queue_declare("local", durable=True)

    with ThreadPoolExecutor(len(channels)) as pool:
        freeze(run.options.pid)
        try:
            held = [pool.submit(channel.basic_publish, "", "paused", body, PERSISTENT) for channel in channels]
            # Time for them to fill the intake.
            time.sleep(2)
            for _ in range(3):
                bystander.basic_publish("", "local", body, PERSISTENT)
            run.check("the others still wait", not any(publish.done() for publish in held))
        finally:
            os.kill(run.options.pid, signal.SIGCONT)
    run.equal("failed publishes", [error for publish in held if (error := publish.exception())], [])
    run.equal("messages after the pause", ready(bystander, "paused"), len(channels))


CASES = {
    case.__name__: case
    for case in (publish, consume, fanout, flood, interleave, expire, reject, keep, mixed, keys, classic_keys, export, paused_peer)
}


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--case", choices=CASES, required=True)
    for name in ("count", "size", "queues", "node", "http", "pid"):
        parser.add_argument(f"--{name}", type=int, default=0)


if __name__ == "__main__":
    scenario.run("memory_budget", lambda run: CASES[run.options.case](run), arguments)
