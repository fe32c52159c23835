"""An HTTP client, and the virtual host of one case."""

import functools
import json
from dataclasses import dataclass, replace
from typing import Any

import pika
from harness import wait
from harness.api import Reply, basic, send
from harness.ctl import run_ctl
from pika.adapters.blocking_connection import BlockingChannel
from scenario import Scenario

FULL = {"configure": ".*", "write": ".*", "read": ".*"}
ONE_COPY = {"ha-mode": "exactly", "ha-params": 1}
GUEST = basic("guest:guest")

equal = wait.equal
becomes = functools.partial(wait.becomes, seconds=40, every=0.1)


def has(got: dict, **expected: object) -> None:
    equal({key: got.get(key) for key in expected}, expected)


@dataclass
class Api:
    """Paths are relative to /api/ unless they begin with a slash. `$` in a path is the virtual host."""

    port: int
    vhost: str
    prefix: str = ""
    authorization: str = GUEST

    def send(self, method: str, path: str, body: object = None, **headers: str) -> Reply:
        path = path if path.startswith("/") else f"{self.prefix}/api/{path}"
        dashed = {name.replace("_", "-"): value for name, value in {"authorization": self.authorization, **headers}.items()}
        return send(self.port, method, path.replace("$", self.vhost), body, headers=dashed)

    def expect(self, status: int, request: str, body: object = None, **headers: str) -> Any:
        reply = self.send(*request.split(" "), body, **headers)
        assert reply.status == status, f"{request[:200]}: {reply.status} {reply.body[:400]!r}, expected {status}"
        return reply.json()

    def get(self, path: str) -> Any:
        return self.expect(200, f"GET {path}")

    def names(self, path: str) -> list[str]:
        found = self.get(path)
        return [item["name"] for item in (found["items"] if isinstance(found, dict) else found)]

    def keep_one_copy(self, queue: str) -> None:
        self.expect(201, f"PUT policies/$/one-copy-of-{queue}", {"pattern": f"^{queue}$", "definition": ONE_COPY})

    def queue(self, name: str, kind: str = "classic", **body: object) -> None:
        """Declares a durable queue. The kind `single` is a classic queue to which a policy gives one copy."""
        if kind == "single":
            self.keep_one_copy(name)
            kind = "classic"
        self.expect(201, f"PUT queues/$/{name}", {"durable": True, "arguments": {"x-queue-type": kind}, **body})

    def publish(self, key: str, payload: str = "m", status: int = 200, **properties: object) -> Any:
        body = {"routing_key": key, "payload": payload, "payload_encoding": "string", "properties": properties}
        return self.expect(status, "POST exchanges/$/amq.default/publish", body)

    def fetch(self, queue: str, ackmode: str = "ack_requeue_false") -> list[dict]:
        return self.expect(200, f"POST queues/$/{queue}/get", {"count": "10", "ackmode": ackmode, "encoding": "auto"})

    def upload(self, status: int, name: str, document: dict, redirect: str = "") -> None:
        head = f'--b\r\ncontent-disposition: form-data; name="file"; filename="{name}"\r\n\r\n'
        if redirect:
            head = f'--b\r\ncontent-disposition: form-data; name="redirect"\r\n\r\n{redirect}\r\n{head}'
        form = f"{head}{json.dumps(document)}\r\n--b--\r\n".encode()
        self.expect(status, "POST definitions/$", form, content_type="multipart/form-data; boundary=b")

    def login(self, user: str, password: str) -> Api:
        reply = self.expect(200, "POST login", f"username={user}&password={password}".encode(), authorization="")
        return Api(self.port, self.vhost, self.prefix, f"Bearer {reply['token']['value']}")


class Case(Api):
    """The administrator on the first node."""

    def __init__(self, scenario: Scenario, name: str, prefix: str) -> None:
        self.scenario = scenario
        self.nodes = json.loads(scenario.options.nodes)
        super().__init__(self.nodes[0]["http"], scenario.name_of(name), prefix)
        self.expect(201, "PUT vhosts/$")
        for node in range(len(self.nodes)):
            becomes(lambda node=node: self.on(node).send("GET", "permissions/$/guest").status, 200)

    def on(self, node: int) -> Api:
        return Api(self.nodes[node]["http"], self.vhost, self.prefix)

    def user(self, name: str, tags: str, permissions: dict | None = FULL) -> Api:
        """Creates the user VHOST-NAME with the password `secret`."""
        self.expect(201, f"PUT users/$-{name}", {"password": "secret", "tags": tags})
        if permissions:
            self.expect(201, f"PUT permissions/$/$-{name}", permissions)
        return replace(self.on(0), authorization=basic(f"{self.vhost}-{name}:secret"))

    def channel(self, node: int = 0, user: str = "") -> BlockingChannel:
        credentials = pika.PlainCredentials(*((f"{self.vhost}-{user}", "secret") if user else ("guest", "guest")))
        return self.scenario.connect(node, virtual_host=self.vhost, credentials=credentials).channel()

    def ctl(self, node: int, *arguments: str) -> str:
        return run_ctl(self.nodes[node]["warren"], "ctl", "-q", "-n", self.nodes[node]["name"], *arguments).stdout
