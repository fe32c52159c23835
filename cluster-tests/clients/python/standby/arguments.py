"""Two releases of a program share a queue while its arguments change, and while it moves from east to north to west."""

import contextlib
import itertools
import json
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pika
import pytest
from backup.site import HOUR, REFUSED, WAIT
from harness.wait import eventually
from scenario import get_within

from standby.region import Region

BACKLOG = 200
OLD = {
    "x-queue-type": "quorum",
    "x-quorum-initial-group-size": 1,
    "x-message-ttl": HOUR,
    "x-max-length": BACKLOG + 50,
    "x-dead-letter-exchange": "old",
}
CHANGE = {"x-message-ttl": 2 * HOUR, "x-max-length": 100_000, "x-dead-letter-exchange": "new"}


class Program:
    """In each round a worker connects, declares the queue, publishes one message and takes one."""

    def __init__(self, region: Region) -> None:
        self.region = region
        self.numbers = itertools.count()
        self.confirmed: set[bytes] = set()
        self.received: set[bytes] = set()
        self.rounds: dict[str, int] = {}
        self.refusals: list[Exception] = []
        # Whoever holds it stops the messages. Workers still connect and declare meanwhile.
        self.traffic = threading.Lock()
        self.stopped = threading.Event()

    def fill(self) -> None:
        bodies = [b"%d" % next(self.numbers) for _ in range(BACKLOG)]
        self.region.publish("orders", bodies)
        self.confirmed.update(bodies)

    def work(self, release: str, arguments: dict[str, Any]) -> None:
        for attempt in itertools.count():
            if self.stopped.wait(0.1):
                return
            try:
                with contextlib.suppress(pika.exceptions.AMQPConnectionError):
                    self.round(release, arguments, attempt)
            except pika.exceptions.ChannelClosedByBroker as error:
                self.refusals.append(error)

    def round(self, release: str, arguments: dict[str, Any], attempt: int) -> None:
        region = self.region
        with pika.BlockingConnection(region.scenario.parameters(attempt % len(region.nodes))) as connection:
            channel = connection.channel()
            channel.queue_declare("orders", durable=True, arguments=arguments)
            channel.confirm_delivery()
            if not self.traffic.acquire(timeout=0.1):
                return
            try:
                if region is not self.region:
                    return
                body = b"%d" % next(self.numbers)
                channel.basic_publish("", "orders", body, pika.BasicProperties(delivery_mode=2))
                self.confirmed.add(body)
                delivery, _, body = get_within(channel, "orders", WAIT)
                self.received.add(body)
                channel.basic_ack(delivery.delivery_tag)
                channel.close()
                self.rounds[release] = self.rounds.get(release, 0) + 1
            finally:
                self.traffic.release()

    def await_rounds(self, releases: tuple[str, ...] = ("old", "new")) -> None:
        self.rounds = {}
        assert eventually(lambda: self.refusals or all(self.rounds.get(release, 0) >= 2 for release in releases), WAIT), self.rounds
        assert not self.refusals


def change(region: Region, patch: dict[str, Any], queue: str = "orders", **expected: Any) -> None:
    region.run("queues", "set_arguments", queue, json.dumps(patch), **expected)


def test_old_and_new_workers_lose_nothing(east: Region, west: Region, pytestconfig: pytest.Config) -> None:
    north = Region(pytestconfig.option, "north")
    survivor = east.connect(1)
    for name in ["old", "new"]:
        survivor.exchange_declare(name, "fanout", durable=True)
        survivor.queue_declare(name, durable=True)
        survivor.queue_bind(name, name)
    east.channel.queue_declare("orders", durable=True, arguments=OLD)
    program = Program(east)
    program.fill()

    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as cleanup:
        cleanup.callback(program.stopped.set)
        workers = [pool.submit(program.work, "old", OLD)]
        program.await_rounds(("old",))
        change(east, CHANGE)
        workers.append(pool.submit(program.work, "new", OLD | CHANGE))
        # From here on, a replica that went back to the former limit would drop messages.
        program.fill()
        program.await_rounds()

        for node in east.nodes[1:]:
            east.run("queues", "add_member", "orders", node["name"], "--membership", "voter")
        os.kill(east.nodes[0]["pid"], signal.SIGKILL)
        change(east, {"x-message-ttl": 3 * HOUR})
        program.await_rounds()

        with program.traffic:
            east.run("backup", "create", east.files / "backup")
            north.run("backup", "restore", east.files / "backup")
            program.region = north
        program.await_rounds()

        west.run("standby", "follow", f"http://guest:guest@127.0.0.1:{north.nodes[0]['http']}")
        west.catch_up()
        change(north, {"x-max-length": 200_000})
        change(north, {"x-max-length": 10}, "new")
        change(west, {"x-max-length": 300_000}, status=REFUSED, says="standby")
        program.await_rounds()
        with program.traffic:
            west.catch_up()
            os.kill(north.nodes[0]["pid"], signal.SIGKILL)
            west.run("standby", "promote")
            program.region = west
        program.await_rounds()
    for worker in workers:
        worker.result()

    west.channel.basic_reject(get_within(west.channel, "orders", WAIT)[0].delivery_tag, requeue=False)
    west.await_depth(west.declare("new", "classic"), 1)
    left = [body for queue in ["new", "orders"] for *_, body in west.drain(queue)]
    assert program.confirmed <= program.received | set(left)
    assert len(left) == len(set(left)) and west.depth("old") == 0 and not program.refusals
