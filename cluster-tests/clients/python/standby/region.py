"""One of two clusters, as its operator sees it."""

import argparse
import datetime
import json
import time
from typing import Any
from urllib.parse import quote

import pika
import pytest
from backup.site import WAIT, Line, Site, parse
from harness.wait import eventually
from scenario import Scenario

SECRET = "hunter2"
DEFINITIONS = ("users", "vhosts", "permissions", "topic_permissions", "parameters", "policies", "queues", "exchanges", "bindings")


def seconds(timestamp: str | None) -> float:
    return datetime.datetime.fromisoformat(timestamp).timestamp() if timestamp else 0


class Region(Site):
    def __init__(self, options: argparse.Namespace, name: str) -> None:
        nodes = json.loads(options.nodes)[name]
        own = {"nodes": json.dumps(nodes), "ports": ",".join(str(node["amqp"]) for node in nodes)}
        super().__init__(Scenario(name, argparse.Namespace(**vars(options) | own)))

    def url(self, node: int = 0, login: str = f"dr:{SECRET}%2F") -> str:
        return f"https://{login}@localhost:{self.nodes[node]['https']}?cacertfile={self.files}/ca.pem"

    def status(self) -> dict[str, Any]:
        return json.loads(self.http("GET", "standby"))

    def await_state(self, state: str) -> None:
        assert eventually(lambda: self.status()["state"] == state, WAIT), self.status()

    def catch_up(self) -> None:
        """Waits until this standby has all that the primary has now. Cluster time may be 50 ms off the wall clock."""
        now = time.time() + 0.1
        assert eventually(lambda: seconds(self.status()["complete_until"]) > now, WAIT), self.status()

    def definitions(self) -> dict[str, Any]:
        exported = json.loads(self.http("GET", "definitions"))
        return {name: exported[name] for name in DEFINITIONS}

    def is_absent(self, path: str) -> bool:
        """For a path such as `users/NAME`."""
        listing, name = path.split("/")
        return all(item["name"] != name for item in json.loads(self.http("GET", listing)))

    def problems(self) -> set[str]:
        return {finding["problem"] for finding in json.loads(self.http("GET", "health/findings"))["findings"]}

    def export(self, queue: str, vhost: str = "/") -> list[Line]:
        return parse(self.http("GET", f"queues/{quote(vhost, safe='')}/{quote(queue, safe='')}/export"))

    def bodies(self, queue: str) -> list[str]:
        return [line["payload"] for line in self.export(queue)]

    def refuses_clients(self) -> None:
        with pytest.raises(pika.exceptions.AMQPConnectionError, match="530.*vhost '/' is a warm standby"):
            self.connect()
        self.http("GET", "health/checks/is-primary", 503, user="nobody")
