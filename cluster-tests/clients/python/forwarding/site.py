"""One virtual host of a Warren or RabbitMQ cluster, as a case sees it."""

import json
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Self
from urllib.parse import quote

import pika
import pytest
from harness.api import expect, send
from harness.ctl import run_ctl
from harness.wait import until
from scenario import HOST, consume_within

TIMEOUT = 60

alone = pytest.mark.alone


def dashed(keys: dict) -> dict:
    return {key.replace("_", "-"): value for key, value in keys.items()}


@contextmanager
def refusing_port() -> Iterator[int]:
    """A port that this process holds and does not listen on."""
    with socket.socket() as held:
        held.bind((HOST, 0))
        yield held.getsockname()[1]


class Site:
    def __init__(self, nodes: list[dict], vhost: str) -> None:
        self.nodes, self.vhost, self.v = nodes, vhost, quote(vhost, safe="")
        self.node = nodes[0]
        self.api("PUT", f"vhosts/{self.v}", {})
        self.api("PUT", f"permissions/{self.v}/guest", {"configure": ".*", "write": ".*", "read": ".*"})
        self.use(self.node)

    def use(self, node: dict) -> None:
        self.node = node
        self.address = f"amqp://guest:guest@{HOST}:{node['amqp']}"
        self.url = f"http://guest:guest@{HOST}:{node['http']}"
        self.uri, self.local = f"{self.address}/{self.v}", f"amqp:///{self.v}"
        self.channel = self.connect()

    def connect(self) -> Any:
        return pika.BlockingConnection(pika.URLParameters(f"{self.uri}?heartbeat=0")).channel()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.request("DELETE", f"vhosts/{self.v}")

    def sibling(self, suffix: str) -> Site:
        return Site(self.nodes, self.vhost + suffix)

    def request(self, method: str, path: str, body: Any = None, user: str = "guest:guest") -> tuple[int, Any]:
        reply = send(self.node["http"], method, path, body, login=user)
        return reply.status, reply.json()

    def api(self, method: str, path: str, body: Any = None) -> Any:
        return expect(self.node["http"], method, path, body).json()

    def warren(self, *words: str, status: int = 0) -> str:
        done = run_ctl(self.node["warren"], *words, status=status)
        assert "guest:guest" not in done.stdout + done.stderr
        return done.stdout + done.stderr

    def ctl(self, *words: str, status: int = 0) -> str:
        return self.warren("ctl", "-n", self.node["name"], "-p", self.vhost, *words, status=status)

    def tool(self, name: str, *words: object, status: int = 0) -> str:
        return self.warren(name, "-n", self.node["name"], *map(str, words), status=status)

    def export(self, queue: str) -> list[dict]:
        """All messages of a queue of Warren's."""
        lines = expect(self.node["http"], "GET", f"queues/{self.v}/{queue}/export", status=200).body.splitlines()
        return [json.loads(line) for line in lines]

    def set(self, component: str, name: str, value: Any) -> None:
        self.api("PUT", f"parameters/{component}/{self.v}/{name}", {"value": value})

    def parameters(self, component: str) -> dict:
        return {item["name"]: item["value"] for item in self.api("GET", f"parameters/{component}/{self.v}")}

    def shovel(self, name: str = "s", **keys: Any) -> None:
        self.set("shovel", name, dashed({"src_uri": self.local, "dest_uri": self.local, "reconnect_delay": 1} | keys))

    def shovel_status(self, name: str = "s", **expected: Any) -> dict:
        """Waits for a status with these fields."""

        def read() -> dict:
            found = [item for item in self.api("GET", f"shovels/{self.v}") if item["name"] == name]
            assert len(found) <= 1, found
            return found[0] if found else {}

        return until(read, lambda status: status and expected.items() <= status.items())

    @contextmanager
    def events(self) -> Iterator[Callable[..., dict]]:
        """A function that waits for an event of this virtual host. No event may have a password."""
        with pika.BlockingConnection(pika.URLParameters(f"{self.address}/%2F?heartbeat=0")) as connection:
            channel = connection.channel()
            queue = channel.queue_declare("", exclusive=True).method.queue
            for key in ["shovel.#", "federation.#", "parameter.#"]:
                channel.queue_bind(queue, "amq.rabbitmq.event", key)
            deliveries = channel.consume(queue, auto_ack=True, inactivity_timeout=TIMEOUT)

            def event(key: str, **expected: str) -> dict:
                while True:
                    method, properties, _ = next(deliveries)
                    assert method, f"no event {key} with {expected}"
                    headers = properties.headers
                    assert "hunter2" not in str(headers) and "guest:guest" not in str(headers), headers
                    if method.routing_key == key and (expected | {"vhost": self.vhost}).items() <= headers.items():
                        return headers

            yield event

    def upstream(self, uri: str, name: str = "up", **keys: Any) -> None:
        self.set("federation-upstream", name, dashed({"uri": uri, "reconnect_delay": 1} | keys))

    def policy(self, pattern: str, name: str = "p", **keys: Any) -> None:
        definition = dashed(keys or {"federation_upstream_set": "all"})
        self.api("PUT", f"policies/{self.v}/{name}?force=true", {"pattern": pattern, "definition": definition})

    def links(self, count: int, status: str = "running") -> list[dict]:
        return until(
            lambda: self.api("GET", f"federation-links/{self.v}"),
            lambda links: [link["status"] for link in links] == [status] * count,
        )

    def queue(self, *names: str, **arguments: Any) -> None:
        for name in names:
            self.channel.queue_declare(name, durable=True, arguments=dashed(arguments))

    def depth(self, queue: str) -> int:
        return self.channel.queue_declare(queue, passive=True).method.message_count

    def await_depth(self, queue: str, count: int) -> None:
        until(lambda: self.depth(queue), lambda depth: depth == count)

    def publish(self, key: str, numbers: range = range(1), exchange: str = "", **properties: Any) -> None:
        properties = pika.BasicProperties(delivery_mode=2, **properties)
        for number in numbers:
            self.channel.basic_publish(exchange, key, str(number), properties)

    def fill(self, queue: str, count: int, **arguments: Any) -> None:
        self.queue(queue, **arguments)
        self.publish(queue, range(count))
        self.await_depth(queue, count)

    def take(self, queue: str, count: int = 1) -> list[tuple]:
        tag, got = consume_within(self.channel, queue, count, TIMEOUT, auto_ack=True)
        self.channel.basic_cancel(tag)
        assert len(got) == count, len(got)
        return got

    def expect(self, queue: str, numbers: range) -> None:
        assert [int(body) for _, _, body in self.take(queue, len(numbers))] == list(numbers)
