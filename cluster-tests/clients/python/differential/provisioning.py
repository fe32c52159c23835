"""Programs that manage resources over HTTP, as Terraform's provider and the Kubernetes topology operator do."""

from typing import Any
from urllib.parse import quote

from .generator import ARGUMENTS_OF_TYPE, HOUR, PATTERNS, STREAM, USER, Generator, path
from .step import LOCATION, VHOST, Step

# The broker's own virtual host, so that a shovel connects to nothing else.
URI = f"amqp:///{VHOST}"
# RabbitMQ drops the segment "." from a path.
BINDING_KEYS = [key for key in PATTERNS if key != "."] + ["a b", "a:b", "a~b", "a+b"]
UPSTREAM: dict[str, list[Any]] = {
    "ack-mode": ["on-confirm", "no-ack"],
    "exchange": ["", "e0"],
    "expires": [0, HOUR],
    "max-hops": [0, 1],
    "message-ttl": [0, HOUR],
    "prefetch-count": [0, 1000],
    "queue": ["", "q0"],
    "reconnect-delay": [0, 5],
    "trust-user-id": [False],
}
SHOVEL: dict[str, list[Any]] = {
    "ack-mode": ["on-confirm", "on-publish"],
    "dest-add-forward-headers": [False],
    "dest-protocol": ["amqp091"],
    "reconnect-delay": [0, 1],
    "src-delete-after": ["never", 5],
    "src-prefetch-count": [0, 1000],
    "src-protocol": ["amqp091"],
}
POLICY: dict[str, list[Any]] = {"delivery-limit": [3], "expires": [HOUR], "max-length": [5], "message-ttl": [HOUR]}
SECRETS = [{"password": "secret"}, {"password_hash": "A" * 91 + "=", "hashing_algorithm": "rabbit_password_hashing_sha512"}, {}]


class Provisioning(Generator):
    """Each write is read back. The bodies are those of the Go library that both tools use, which sends zeros for what is not set."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.oddness = 0.0
        self.kind = self.pick(list(ARGUMENTS_OF_TYPE))
        self.managed = STREAM if self.kind == "stream" else "q0"

    def program(self) -> list[Step]:
        steps = [Step("queue.declare", {"queue": queue, "durable": True}) for queue in ("q1", "q2")]
        required = list(self.resources().items())[:3]
        for resource, body in required + [self.pick(list(self.resources().items())) for _ in range(5)]:
            read = Step("GET", {"path": resource.removesuffix("/max-queues")})
            steps += [Step("PUT", {"path": resource, "body": body}), read]
            if not resource.startswith("vhosts/") and self.chance(0.2):
                steps += [Step("DELETE", {"path": resource})] * self.pick([1, 2]) + [read]

        for key in self.random.sample(BINDING_KEYS, 2):
            steps += self.binding_life(key)
        condition = self.pick(["", "?if-empty=true", "?if-unused=true"])
        return [*steps, Step("DELETE", {"path": path("queues", VHOST, self.managed) + condition})]

    def resources(self) -> dict[str, Any]:
        """Bodies by path. The first three are what the others and the bindings refer to."""
        arguments = self.some(ARGUMENTS_OF_TYPE[self.kind], 2) | {"x-queue-type": self.kind}
        vhost = {"description": "text", "tags": self.pick(["", "a,b", ["a"]]), "tracing": False, "default_queue_type": "classic"}
        policy = {"name": "", "vhost": "", "pattern": "^q0", "priority": 0, "apply-to": self.pick(["all", "queues"])}
        policy["definition"] = self.some(POLICY, 2)
        uri = self.pick([URI, [URI]])
        return {
            path("queues", VHOST, self.managed): {"type": self.kind, "durable": True, "auto_delete": False, "arguments": arguments},
            path("exchanges", VHOST, "e0"): {"type": self.pick(["topic", "headers"]), "durable": True, "arguments": {}},
            path("users", USER): {"name": "", "tags": self.pick(["", "management,monitoring", [], ["policymaker"]])} | self.pick(SECRETS),
            path("vhosts", VHOST): vhost,
            path("permissions", VHOST, USER): {"configure": self.pick(["", "^q"]), "write": ".*", "read": ".*"},
            path("topic-permissions", VHOST, USER): {"exchange": self.pick(["e0", "amq.topic"]), "write": "^{username}", "read": ""},
            path("policies", VHOST, "p0"): policy,
            path("operator-policies", VHOST, "p0"): policy,
            path("vhost-limits", VHOST, "max-queues"): {"value": self.pick([-1, 50])},
            path("parameters", "federation-upstream", VHOST, "u0"): {"value": {"uri": uri} | self.some(UPSTREAM, 5)},
            path("parameters", "shovel", VHOST, "s0"): {
                "value": {"src-uri": uri, "src-queue": "q1", "dest-uri": uri, "dest-queue": "q2"} | self.some(SHOVEL, 4)
            },
        }

    def binding_life(self, key: str) -> list[Step]:
        """Terraform deletes a binding by its `Location`. The operator computes the id of one that has no arguments."""
        bindings = path("bindings", VHOST, "e", "e0", *self.pick([["q", self.managed], ["e", "amq.fanout"]]))
        arguments = self.pick([{}, {}, {"x-match": "all", "h": 1}])
        binding_id = LOCATION if arguments or self.chance(0.5) else quote(key.replace("~", "%7E") or "~", safe="")
        return [
            Step("POST", {"path": bindings, "body": {"routing_key": key, "arguments": arguments}}),
            Step("GET", {"path": bindings}),
            Step("DELETE", {"path": f"{bindings}/{binding_id}"}),
            Step("GET", {"path": bindings}),
        ]
