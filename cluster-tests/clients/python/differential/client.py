"""Runs a program's steps against one broker, and records what a client can see of them."""

import base64
import http.client
import json
from typing import Any

from . import codec
from .connection import Connection
from .protocols import PROTOCOLS, Protocol
from .step import LOCATION, VHOST, Reply, Step

# The channel that reads queue depths. Programs do not use it.
OBSERVER = 9


class Client:
    """Works in the virtual host `vhost`, which has the name `VHOST` in steps and replies."""

    def __init__(self, http_port: int, vhost: str) -> None:
        self.vhost = vhost
        self.http = http.client.HTTPConnection("127.0.0.1", http_port, timeout=60)
        self.location = "none"
        self.ports = {row["protocol"]: row["port"] for row in self.request("GET", "overview").value["listeners"]}
        self.connections: dict[int, Connection] = {}
        self.protocols: dict[str, Protocol] = {}
        # What arrived unasked, in order, by its source: a consumer, a publish or a channel.
        self.events: dict[str, list[Any]] = {}

    def request(self, verb: str, path: str, body: Any = None) -> Reply:
        headers = {"authorization": "Basic " + base64.b64encode(b"guest:guest").decode(), "content-type": "application/json"}
        target = "/api/" + path.replace(VHOST, self.vhost).replace(LOCATION, self.location)
        content = None if body is None else json.dumps(body).replace(VHOST, self.vhost).encode()
        for last in (False, True):
            try:
                self.http.request(verb, target, content, headers)
                response = self.http.getresponse()
                break
            except ConnectionError:
                # Servers close idle connections.
                self.http.close()
                if last:
                    raise

        self.location = response.getheader("location", self.location).rpartition("/")[2]
        text = response.read().decode(errors=codec.ERRORS).replace(self.vhost, VHOST)
        if response.status >= 400:
            return Reply(response.status, text=text[:300])
        return Reply(response.status, json.loads(text) if text else None)

    def run(self, step: Step, *, pipelined: bool = False) -> Reply:
        if step.method.isupper():
            return self.request(step.method, step.values["path"], step.values.get("body"))

        name, _, action = step.method.partition(".")
        if name in PROTOCOLS:
            if name not in self.protocols:
                self.protocols[name] = PROTOCOLS[name](self.ports, self.vhost)
            return self.protocols[name].run(action, step.values)

        number = step.channel // 10
        if number not in self.connections:
            self.connections[number] = Connection(self.ports["amqp"], self.vhost, self.events)
        return self.connections[number].run(step, pipelined=pipelined)

    def depth(self, queue: str) -> int | str:
        """The number of ready messages, or the error."""
        reply = self.run(Step("queue.declare", {"queue": queue, "passive": True}, OBSERVER))
        return reply.value["messages"] if reply.code == 200 else f"error {reply.code}"

    def catch_up(self, *, has_observed: bool) -> None:
        """Completes `events`. Reading a depth has the same effect on the observer's connection."""
        for number, connection in self.connections.items():
            if not (has_observed and number == OBSERVER // 10):
                connection.catch_up()

    def disconnect(self) -> None:
        for opened in [*self.connections.values(), *self.protocols.values()]:
            opened.close()
        self.connections.clear()
        self.protocols.clear()
