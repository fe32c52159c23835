"""One test's virtual host, with its clients."""

import json
import queue
import socket
from contextlib import ExitStack
from typing import Any

import stomp
from harness import wait
from harness.api import expect
from harness.ctl import run_ctl
from pika.adapters.blocking_connection import BlockingChannel
from scenario import HOST, Scenario
from stomp.utils import Frame

from .raw import TIMEOUT, Raw, dashed

VERSIONS = {"1.0": stomp.Connection10, "1.1": stomp.Connection11, "1.2": stomp.Connection12}

equal, becomes = wait.equal, wait.becomes


class Client(stomp.ConnectionListener):
    """stomp.py with calls that wait for their receipts."""

    def __init__(self, connection: stomp.Connection12) -> None:
        self.connection, self.replies, self.messages = connection, queue.Queue(), queue.Queue()
        self.on_receipt = self.on_error = self.replies.put
        self.on_message = self.messages.put
        connection.set_listener("", self)

    def receipt(self) -> str:
        reply = self.replies.get(timeout=TIMEOUT)
        assert reply.cmd == "RECEIPT", reply
        return reply.headers["receipt-id"]

    def call(self, method: str, *arguments: object, **headers: object) -> None:
        getattr(self.connection, method)(*arguments, receipt=method, **dashed(headers))
        equal(self.receipt(), method)

    def send(self, destination: str, *bodies: str, **headers: object) -> None:
        for body in bodies:
            self.call("send", destination, body, **headers)

    def subscribe(self, destination: str, name: str = "s", **headers: object) -> None:
        self.call("subscribe", destination, name, **headers)

    def get(self) -> Frame:
        return self.messages.get(timeout=TIMEOUT)

    def bodies(self, count: int) -> str:
        return "".join(self.get().body for _ in range(count))

    def close(self) -> None:
        if self.connection.is_connected():
            self.call("disconnect")


class Case(ExitStack):
    def __init__(self, scenario: Scenario, name: str) -> None:
        super().__init__()
        self.scenario, self.vhost = scenario, scenario.name_of(name)
        self.nodes = json.loads(scenario.options.nodes)
        self.api("PUT", "vhosts/{}", {})
        self.permit("guest")

    def node(self, index: int) -> dict[str, Any]:
        return self.nodes[index % len(self.nodes)]

    def api(self, method: str, path: str, body: object = None, node: int = 0) -> Any:
        """`{}` in the path is the virtual host."""
        return expect(self.node(node)["http"], method, path.format(self.vhost), body).json()

    def warren(self, *arguments: str) -> str:
        return run_ctl(self.node(0)["warren"], *arguments).stdout

    def ctl(self, *arguments: str, tool: str = "ctl") -> str:
        return self.warren(tool, "-q", "-n", self.node(0)["name"], *arguments)

    def permit(self, user: str, **patterns: str) -> None:
        rights = {"configure": ".*", "write": ".*", "read": ".*", **patterns}
        self.api("PUT", f"permissions/{{}}/{user}", rights)

        def nodes_that_know() -> int:
            lists = (self.api("GET", "permissions", node=node) for node in range(len(self.nodes)))
            return sum({"user": user, "vhost": self.vhost, **rights} in known for known in lists)

        becomes(nodes_that_know, len(self.nodes))

    def add_user(self, name: str, **patterns: str) -> dict[str, str]:
        self.api("PUT", f"users/{name}", {"password": "secret", "tags": ""})
        self.permit(name, **patterns)
        return {"login": name, "passcode": "secret"}

    def keep_one_copy(self, pattern: str) -> None:
        """Keeps the matching classic queues in the local store of the node that declares them."""
        self.api("PUT", "policies/{}/one-copy", {"pattern": pattern, "definition": {"ha-mode": "exactly", "ha-params": 1}})

    def queues(self) -> dict[str, dict[str, Any]]:
        return {found["name"]: found for found in self.api("GET", "queues/{}")}

    def channel(self, node: int = 0) -> BlockingChannel:
        channel = self.scenario.connect(node, virtual_host=self.vhost, heartbeat=0).channel()
        channel.confirm_delivery()
        return channel

    def holds(self, name: str, ready: int, node: int = 0) -> None:
        channel = self.channel(node)
        becomes(lambda: channel.queue_declare(name, passive=True).method.message_count, ready)

    def client(self, node: int = 0, version: str = "1.2") -> Client:
        options = {} if version == "1.0" else {"vhost": self.vhost}
        client = Client(VERSIONS[version]([(HOST, self.node(node)["stomp"])], **options))
        client.connection.connect("guest", "guest", wait=True, headers={"host": self.vhost})
        self.callback(client.close)
        return client

    def dial(self, node: int = 0) -> Raw:
        client = Raw(socket.create_connection((HOST, self.node(node)["stomp"]), TIMEOUT))
        self.callback(client.close)
        return client

    def raw(self, node: int = 0, **headers: object) -> Raw:
        client = self.dial(node)
        client.connect(**{"host": self.vhost, "login": "guest", "passcode": "guest", **headers})
        return client
