"""A cluster, as an operator and an AMQP 0-9-1 client use it. Commands go to its last node, and clients to its first."""

import functools
import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pika
from harness.api import expect
from harness.ctl import run_ctl
from harness.wait import eventually
from pika.adapters.blocking_connection import BlockingChannel
from scenario import Scenario

WAIT = 60
HOUR = 3_600_000
REFUSED, UNAVAILABLE = 65, 69
KINDS = ["classic", "quorum", "stream"]

Line = dict[str, Any]


class Site:
    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.nodes: list[dict[str, Any]] = json.loads(scenario.options.nodes)
        self.files: Path = scenario.options.files

    @functools.cached_property
    def channel(self) -> BlockingChannel:
        return self.connect()

    def connect(self, node: int = 0, **options: Any) -> BlockingChannel:
        return self.scenario.connect(node, heartbeat=0, **options).channel()

    def command(self, tool: str, *words: object, node: int = -1) -> list[str]:
        chosen = self.nodes[node]
        return [self.scenario.options.warren, tool, "-n", chosen["name"], "--data-dir", chosen["data"], *map(str, words)]

    def run(self, tool: str, *words: object, status: int = 0, says: str = "", given: str = "", node: int = -1) -> str:
        """Returns standard output. Standard error must contain `says`."""
        return run_ctl(self.command(tool, *words, node=node), status=status, says=says, given=given).stdout

    def rows(self, *words: str) -> list[Line]:
        return json.loads(self.run("ctl", *words, "--formatter", "json"))

    def export(self, queue: str, vhost: str = "/") -> list[Line]:
        return parse(self.run("messages", "export", queue, "-p", vhost))

    def http(self, method: str, path: str, status: int = 200, body: str = "", user: str = "guest") -> str:
        """A user's password is its name."""
        return expect(self.nodes[-1]["http"], method, path, body.encode(), status, login=f"{user}:{user}").text

    def declare(self, queue: str, kind: str, **arguments: Any) -> str:
        """A keyword such as `max_length` stands for the argument `x-max-length`."""
        named = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
        return self.channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind, **named}).method.queue

    def keep_one_copy(self, name: str, pattern: str, vhost: str = "/", node: int = 0) -> None:
        """Keeps classic queues in the local store of `node`, which declares them, unless another policy matches them."""
        definition = '{"ha-mode": "exactly", "ha-params": 1}'
        self.run("ctl", "set_policy", "-p", vhost, name, pattern, definition, "--priority=-1", node=node)

    def publish(self, key: str, bodies: Iterable[bytes | str], exchange: str = "", **properties: Any) -> None:
        with self.channel.connection.channel() as channel:
            channel.tx_select()
            for body in bodies:
                channel.basic_publish(exchange, key, body, pika.BasicProperties(**{"delivery_mode": 2, **properties}))
            channel.tx_commit()

    def depth(self, queue: str) -> int:
        return self.channel.queue_declare(queue, passive=True).method.message_count

    def await_depth(self, queue: str, count: int) -> None:
        assert eventually(lambda: self.depth(queue) == count, WAIT), (queue, self.depth(queue), count)

    def drain(self, queue: str) -> list[tuple[str, str, Line, bytes]]:
        """The exchange, routing key, properties and body of each ready message."""
        count = self.depth(queue)
        with self.channel.connection.channel() as channel:
            deliveries = channel.consume(queue, auto_ack=True, inactivity_timeout=WAIT)
            got = [next(deliveries) for _ in range(count)]
        return [(method.exchange, method.routing_key, vars(properties), body) for method, properties, body in got]


def parse(text: str) -> list[Line]:
    return [json.loads(line) for line in text.split("\n") if line]


def same(got: list[Line], expected: list[Line], *ignored: str) -> None:
    """Deadlines pass through the clocks of two clusters, so only their presence is compared."""
    assert len(got) == len(expected), (len(got), len(expected), str(expected[:1])[:300])
    for pair in zip(got, expected, strict=True):
        a, b = ({name: name in ("expires_at", "due_at") or value for name, value in line.items() if name not in ignored} for line in pair)
        assert a == b, {name: (str(a.get(name))[:300], str(b.get(name))[:300]) for name in a | b if name == "queue" or a.get(name) != b.get(name)}
