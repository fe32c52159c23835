"""Seeded programs. Most steps are ordinary, so that messages flow; the rest use odd names, types and values."""

import random
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from .codec import Field, Table
from .step import VHOST, Step

QUEUES = ["q0", "q1", "q2"]
STREAM = "stream"
EXCHANGES = ["e0", "e1"]
USER = f"{VHOST}-user"
ODD_NAMES = ["missing", "amq.mine", "a b/ü#%", "line\nbreak", "n" * 255]
BUILT_IN = ["", "amq.direct", "amq.topic", "amq.fanout", "amq.match"]
KEYS = ["a", "a.b", "a.b.c", "", "q0", "q1"]
PATTERNS = [*KEYS, "#", "*", "a.*", "a.#", "#.c", "*.*", "a..b", "#.#", "#.b.#", "a*", ".", "a/b ü"]
# Times are long or zero, so that no result depends on the clock.
HOUR = 3_600_000
ALL_RIGHTS = {"configure": ".*", "write": ".*", "read": ".*"}

QUEUE_ARGUMENTS: dict[str, list[Any]] = {
    "x-expires": [HOUR],
    "x-message-ttl": [HOUR, 2 * HOUR, 0],
    "x-dead-letter-exchange": ["", "e0", "amq.fanout", "missing"],
    "x-dead-letter-routing-key": ["q1", "a"],
    "x-max-length": [0, 1, 2, 5],
    "x-max-length-bytes": [6, 1000],
    "x-overflow": ["drop-head", "reject-publish", "reject-publish-dlx"],
    "x-single-active-consumer": [True, False],
    "x-consumer-timeout": [HOUR, 2 * HOUR],
    "x-queue-leader-locator": ["client-local", "balanced", "random", "least-leaders"],
    "x-custom": ["text", 5],
}
ARGUMENTS_OF_TYPE: dict[str, dict[str, list[Any]]] = {
    "classic": {
        "x-max-priority": [1, 5, 255],
        "x-queue-mode": ["lazy", "default"],
        "x-queue-version": [1, 2],
        "x-queue-master-locator": ["min-masters", "client-local"],
    },
    "quorum": {
        "x-delivery-limit": [0, 1, 5, -1],
        "x-dead-letter-strategy": ["at-most-once", "at-least-once"],
        "x-quorum-initial-group-size": [1, 3],
        "x-quorum-target-group-size": [1, 3],
        "x-max-in-memory-length": [0, 10],
        "x-max-in-memory-bytes": [0, 1000],
    },
    "stream": {
        "x-max-age": ["1h", "7D", "1Y"],
        "x-max-length-bytes": [10**9],
        "x-stream-max-segment-size-bytes": [10**6],
        "x-stream-filter-size-bytes": [16, 255],
        "x-initial-cluster-size": [1, 3],
    },
}
ALL_ARGUMENTS = {name: values for of_type in ARGUMENTS_OF_TYPE.values() for name, values in of_type.items()} | QUEUE_ARGUMENTS
POLICY_KEYS = {name[2:]: values for name, values in ALL_ARGUMENTS.items()} | {
    "alternate-exchange": ["e1", "amq.fanout"],
    "target-group-size": [1, 3],
}
CONSUMER_ARGUMENTS: dict[str, list[Any]] = {
    "x-priority": [0, 5, -1],
    "x-cancel-on-ha-failover": [True],
    "x-consumer-timeout": [HOUR],
    "x-stream-offset": ["first", 0, 1],
    "x-stream-match-unfiltered": [True],
    "x-custom": ["text"],
}
ODD_FIELDS: list[Field] = [
    ("l", -1), ("l", 2**40), ("I", HOUR), ("i", HOUR), ("S", ""), ("S", "text"), ("S", str(HOUR)), ("S", "true"), ("t", True),
    ("d", float(HOUR)), ("f", 1.5), ("V", None), ("A", []), ("F", {}), ("x", "text"), ("T", HOUR), ("D", (1, 15)),
]  # fmt: skip
HEADER_FIELDS: list[Field] = [("S", "v"), ("S", "w"), ("l", 1), ("I", 1), ("b", 1), ("t", True), ("V", None), ("d", 1.0)]
PROPERTIES: dict[str, list[Any]] = {
    "content_type": ["text/plain", ""],
    "content_encoding": ["gzip"],
    "delivery_mode": [1, 2, 2, 0],
    "priority": [0, 1, 4, 9, 255],
    "correlation_id": ["id", "ü"],
    "reply_to": ["q0"],
    "expiration": [str(HOUR), str(HOUR), "0"],
    "message_id": ["id"],
    "timestamp": [0, 1_700_000_000],
    "type": ["type"],
    "user_id": ["guest"],
    "app_id": ["app"],
    "cluster_id": ["cluster"],
}
ODD_PROPERTIES: dict[str, list[Any]] = {
    "expiration": ["", "-1", "1.5", f"+{HOUR}", f" {HOUR}", f"0{HOUR}", "9" * 15],
    "user_id": ["other", ""],
    "delivery_mode": [3],
    "reply_to": ["amq.rabbitmq.reply-to"],
    "correlation_id": ["\udcff\x00"],
    "timestamp": [2**63],
}


def plain(field: Field) -> Any:
    """A field as JSON."""
    kind, value = field
    if kind == "F":
        return {name: plain(inner) for name, inner in value.items()}
    return [plain(inner) for inner in value] if kind == "A" else value


def path(*segments: str) -> str:
    return "/".join(quote(segment, safe="") for segment in segments)


class Generator:
    """One connection that uses every method and the HTTP API. The other families of programs build on its helpers."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.pick = self.random.choice
        self.oddness = self.pick([0.0, 0.03, 0.15])
        self.properties = {name: values for name, values in PROPERTIES.items() if name != "priority" or self.chance(0.3)}
        self.declared: dict[str, dict[str, Any]] = {}
        self.bindings: list[dict[str, Any]] = []
        self.messages = 0
        self.has_limited_topics = False

    def program(self) -> list[Step]:
        topology = {self.declare_queue: 8, self.declare_exchange: 3, self.bind: 5, self.unbind: 2, self.delete: 2}
        messaging = {self.publish: 25, self.get: 8, self.consume: 4, self.settle: 10, self.channel_method: 5}
        management = {self.http_topology: 8, self.http_policy: 5, self.http_messages: 6, self.http_read: 6, self.http_admin: 6}
        mixes = [topology | management, messaging, topology | messaging, topology | messaging | management]
        weights: dict[Callable[[], Step], int] = self.pick(mixes)
        steps = [self.restrict()] * self.chance(0.2) + self.declare_all()
        steps += [Step("basic.qos", {"count": self.pick([2, 100])}, 2)] * self.chance(0.7)
        steps += [self.bind() for _ in range(4)]
        steps += [make() for make in self.random.choices(list(weights), list(weights.values()), k=40)]
        steps += [Step("basic.get", {"queue": name, "no_ack": True}) for name in QUEUES * 2]
        steps.append(Step("GET", {"path": path("definitions", VHOST)}))
        if self.chance(0.3):
            steps.append(Step("reimport", {}))
            steps += self.declare_all()
        return steps

    def restrict(self) -> Step:
        """Narrows one of the client's own rights. It comes first, because RabbitMQ caches them for open channels."""
        if self.chance(0.3):
            rights = {"exchange": "amq.topic", "write": self.pick([".*", r"^a\."]), "read": self.pick([".*", "^a"])}
            self.has_limited_topics = rights["write"] != ".*"
            return Step("PUT", {"path": path("topic-permissions", VHOST, "guest"), "body": rights})
        narrowed = {self.pick(list(ALL_RIGHTS)): self.pick(["0$", "^q", "^e|^amq", "^(?!q1)"])}
        return Step("PUT", {"path": path("permissions", VHOST, "guest"), "body": ALL_RIGHTS | narrowed})

    def declare_all(self) -> list[Step]:
        return [self.declare_queue(name) for name in [*QUEUES, STREAM]] + [self.declare_exchange(name) for name in EXCHANGES]

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def odd(self) -> bool:
        return self.chance(self.oddness)

    def flags(self, **probabilities: float) -> dict[str, bool]:
        return {name: True for name, probability in probabilities.items() if self.chance(probability)}

    def some(self, choices: dict[str, list[Any]], most: int) -> dict[str, Any]:
        return {name: self.pick(choices[name]) for name in self.random.sample(list(choices), self.random.randint(0, most))}

    def field(self, value: Any) -> Field:
        if self.odd():
            return self.pick(ODD_FIELDS)
        if isinstance(value, bool | str):
            return ("t" if isinstance(value, bool) else "S", value)
        return (self.pick("bBsuIil" if 0 <= value < 128 else "Il"), value)

    def fields(self, values: dict[str, Any]) -> Table:
        return {name: self.field(value) for name, value in values.items()}

    def table(self, choices: dict[str, list[Any]], most: int) -> Table:
        return self.fields(self.some(choices, most))

    def queue(self) -> str:
        return self.pick([*ODD_NAMES, ""] if self.odd() else [*QUEUES, *QUEUES, STREAM])

    def exchange(self) -> str:
        return self.pick(ODD_NAMES + BUILT_IN if self.odd() else [*EXCHANGES, *EXCHANGES, "amq.topic", "amq.match"])

    def step(self, method: str, values: dict[str, Any]) -> Step:
        return Step(method, values, self.pick([1, 1, 2]))

    def queue_values(self, name: str) -> dict[str, Any]:
        if name in self.declared and self.chance(0.8):
            values = self.declared[name]
            return values | {"arguments": values["arguments"] | self.table(ALL_ARGUMENTS, self.pick([0, 1]))}
        kind = "stream" if name == STREAM else self.pick(["classic", "classic", "quorum"])
        usual = ARGUMENTS_OF_TYPE[kind] | ({} if kind == "stream" else QUEUE_ARGUMENTS)
        arguments = self.table(ALL_ARGUMENTS if self.odd() else usual, 3)
        if kind != "stream" and self.chance(0.5) or "x-dead-letter-routing-key" in arguments and not self.odd():
            # Only Warren checks the topics of dead letters.
            topic = "amq.direct" if self.has_limited_topics else "amq.topic"
            arguments["x-dead-letter-exchange"] = self.field(self.pick(["", "e0", topic, "amq.match"]))
        if kind != "classic" or self.chance(0.3):
            arguments["x-queue-type"] = self.field(kind)
        rare = 0.15 if kind == "classic" else self.oddness
        values = {"queue": name, "arguments": arguments} | self.flags(durable=1 - rare, exclusive=rare / 2, auto_delete=rare)
        self.declared.setdefault(name, values)
        return values

    def declare_queue(self, name: str | None = None) -> Step:
        values = self.queue_values(name or self.queue())
        if not values["queue"]:
            # A server-named queue has another name on each broker, and is to go with its connection.
            values = values | {"exclusive": True}
        return self.step("queue.declare", values | self.flags(passive=0 if name else 0.15, nowait=self.oddness))

    def exchange_values(self, name: str) -> dict[str, Any]:
        if name in self.declared and "type" in self.declared[name] and self.chance(0.7):
            return self.declared[name]
        kind = self.pick(["", "Topic", "x-unknown"] if self.odd() else ["direct", "fanout", "topic", "topic", "headers"])
        arguments = self.table({"alternate-exchange": ["e1", "amq.fanout", "missing", ""], "x-custom": [1]}, 1)
        values = {"exchange": name, "type": kind, "arguments": arguments}
        values |= self.flags(durable=0.8, auto_delete=0.1, internal=0.05)
        if name not in ODD_NAMES + [""]:
            self.declared.setdefault(name, values)
        return values

    def declare_exchange(self, name: str | None = None) -> Step:
        values = self.exchange_values(name or self.exchange())
        return self.step("exchange.declare", values | self.flags(passive=0 if name else 0.15, nowait=self.oddness))

    def headers(self) -> Table:
        fields = ODD_FIELDS if self.odd() else HEADER_FIELDS
        return self.some({"h": fields, "i": fields, "x-h": fields}, 2)

    def binding(self) -> dict[str, Any]:
        arguments = self.headers() if self.chance(0.4) else {}
        if arguments and self.chance(0.7):
            arguments["x-match"] = self.field(self.pick(["all", "any", "all-with-x", "any-with-x"]))
        destination = self.pick(EXCHANGES + ["missing", ""] * self.odd())
        target = {"destination": destination} if self.chance(0.2) else {"queue": self.queue()}
        self.bindings.append(target | {"exchange": self.exchange(), "key": self.pick(PATTERNS), "arguments": arguments})
        return self.bindings[-1]

    def bind(self) -> Step:
        values = self.binding()
        return self.step("queue.bind" if "queue" in values else "exchange.bind", values)

    def unbind(self) -> Step:
        values = self.binding() if self.odd() else self.pick(self.bindings)
        return self.step("queue.unbind" if "queue" in values else "exchange.unbind", values)

    def delete(self) -> Step:
        return self.pick([
            self.step("queue.purge", {"queue": self.queue()}),
            self.step("queue.delete", {"queue": self.queue()} | self.flags(if_unused=0.3, if_empty=0.3)),
            self.step("exchange.delete", {"exchange": self.exchange()} | self.flags(if_unused=0.5)),
        ])  # fmt: skip

    def message(self) -> dict[str, Any]:
        self.messages += 1
        properties = self.some(self.properties, 3) | (self.some(ODD_PROPERTIES, 1) if self.odd() else {})
        if self.chance(0.5):
            properties["headers"] = self.headers()
            if self.chance(0.2):
                keys = ("A", [self.field(key) for key in self.random.sample(KEYS, 2)])
                properties["headers"][self.pick(["CC", "BCC"])] = self.pick(ODD_FIELDS) if self.odd() else keys
        exchange, key = ("", self.queue()) if self.chance(0.5) else (self.exchange(), self.pick(KEYS))
        return {"exchange": exchange, "key": key, "properties": properties, "body": f"m{self.messages}"}

    def publish(self) -> Step:
        message = self.message()
        if self.odd():
            message["key"] = self.pick([message["key"], "a.\udcff"])
            message["properties"].setdefault("headers", {})["\udcfe"] = ("S", "\udcfd")
        return self.step("basic.publish", message | self.flags(mandatory=0.3, immediate=self.oddness / 10))

    def get(self) -> Step:
        return self.step("basic.get", {"queue": self.queue()} | self.flags(no_ack=0.3))

    def consume(self) -> Step:
        """Each queue has one consumer at most, since neither broker promises which of several gets a message."""
        index = self.random.randrange(len(QUEUES) + 1)
        queue, channel, no_ack = [*QUEUES, STREAM][index], 1 + index % 2, index == 2
        values = {"consumer": queue + "/no-ack" * no_ack}
        if self.chance(0.25):
            return Step("basic.cancel", values, channel)
        values |= {"queue": queue, "no_ack": no_ack, "arguments": self.table(CONSUMER_ARGUMENTS, self.pick([0, 1, 2]))}
        if queue == STREAM and not self.odd():
            values["arguments"] = {"x-stream-offset": self.field(self.pick(["first", 0, 1]))}
        return Step("basic.consume", values | self.flags(exclusive=0.1, no_local=0.1, reuse_tag=self.oddness), channel)

    def settle(self) -> Step:
        method = self.pick(["basic.ack", "basic.nack", "basic.reject"])
        which = {"tag": self.pick([0, 999])} if self.odd() else {"pick": self.random.randrange(4)}
        return self.step(method, which | self.flags(requeue=0.5, multiple=0.2 * (method != "basic.reject")))

    def channel_method(self) -> Step:
        qos = ("basic.qos", {"count": self.pick([0, 1, 2, 100])} | self.flags(size=self.oddness, **{"global": self.oddness}))
        usual = [qos, qos, ("confirm.select", {}), ("confirm.select", {}), ("channel.close", {"code": 200})]
        rare = [("tx.select", {}), ("tx.commit", {}), ("tx.rollback", {}), ("basic.recover", {"requeue": not self.odd()})]
        return self.step(*self.pick(rare if self.chance(0.3) else usual))

    def http(self, verb: str, segments: list[str], body: Any = None) -> Step:
        """An odd body lacks a member, or has one of another type."""
        if isinstance(body, dict) and body and self.odd():
            name = self.pick(list(body))
            body = {key: value for key, value in body.items() if key != name}
            if self.chance(0.7):
                body[name] = self.pick([None, "true", "", 1, [], {}])
        return Step(verb, {"path": path(*segments)} | ({} if body is None else {"body": body}))

    def http_topology(self) -> Step:
        kind, name = self.pick([("queues", self.queue() or "q0"), ("exchanges", self.exchange() or "amq.default")])
        if self.chance(0.2):
            return self.http("DELETE", [kind, VHOST, name] + ["contents"] * (kind == "queues" and self.chance(0.5)))
        if self.chance(0.4):
            values = self.binding()
            target = ["q", values["queue"] or "q0"] if "queue" in values else ["e", values["destination"] or "amq.default"]
            segments = ["bindings", VHOST, "e", values["exchange"] or "amq.default", *target]
            return self.http("POST", segments, {"routing_key": values["key"], "arguments": plain(("F", values["arguments"]))})
        values = self.queue_values(name) if kind == "queues" else self.exchange_values(name)
        body = {flag: values.get(flag, False) for flag in ("durable", "auto_delete")}
        body |= {key: values[key] for key in ("type", "internal") if key in values}
        return self.http("PUT", [kind, VHOST, name], body | {"arguments": plain(("F", values["arguments"]))})

    def http_policy(self) -> Step:
        priority = self.random.randrange(2)
        segments = [self.pick(["policies", "policies", "operator-policies"]), VHOST, f"p{priority}"]
        if self.chance(0.3):
            return self.http(self.pick(["DELETE", "GET"]), segments)
        targets = ["all", "queues", "exchanges", "classic_queues", "quorum_queues", "streams"]
        # Which of two policies with the same priority applies is not defined.
        body = {"pattern": self.pick(["(", ""] if self.odd() else ["^q", "0$", ".*", "^(?!amq)"]), "apply-to": self.pick(targets)}
        step = self.http("PUT", segments, body | {"definition": plain(("F", self.table(POLICY_KEYS, 2)))})
        step.values["body"]["priority"] = priority
        return step

    def http_messages(self) -> Step:
        if self.chance(0.4):
            mode = self.pick(["ack_requeue_true", "ack_requeue_false", "reject_requeue_true", "reject_requeue_false"])
            body = {"count": self.pick([1, 5]), "ackmode": mode, "encoding": self.pick(["auto", "base64"])}
            return self.http("POST", ["queues", VHOST, self.queue() or "q0", "get"], body)
        message = self.message()
        properties = {name: plain(("F", value)) if name == "headers" else value for name, value in message["properties"].items()}
        properties.pop("correlation_id", None)
        body = {"routing_key": message["key"], "properties": properties, "payload": message["body"], "payload_encoding": "string"}
        return self.http("POST", ["exchanges", VHOST, message["exchange"] or "amq.default", "publish"], body)

    def http_read(self) -> Step:
        queue, exchange = ["queues", VHOST, self.queue() or "q0"], ["exchanges", VHOST, self.exchange() or "amq.default"]
        lists = [[*queue, "bindings"], [*exchange, "bindings", self.pick(["source", "destination"])], ["bindings", VHOST]]
        return self.http("GET", self.pick([queue, exchange, *lists, ["policies", VHOST]]))

    def http_admin(self) -> Step:
        patterns = ["(", ""] if self.odd() else [".*", "^q", "^$"]
        segments, body = self.pick([
            (["users", USER], {"password": "secret", "tags": self.pick(["", "monitoring, custom", ["policymaker"]])}),
            (["users", USER], {"password_hash": "", "tags": []}),
            (["permissions", VHOST, USER], {right: self.pick(patterns) for right in ALL_RIGHTS}),
            (["topic-permissions", VHOST, USER], {"exchange": "amq.topic", "write": self.pick(patterns), "read": ".*"}),
            (["user-limits", USER, self.pick(["max-connections", "max-channels"])], {"value": self.pick([-1, 0, 10])}),
            (["vhost-limits", VHOST, "max-queues"], {"value": self.pick([-1, 0, 3, 100])}),
            (["vhosts", VHOST], {"default_queue_type": self.pick(["classic", "quorum"])}),
            (["global-parameters", f"{VHOST}-parameter"], {"value": self.pick([1, "text", {"a": [1, None]}, []])}),
        ])  # fmt: skip
        verb = self.pick(["PUT", "PUT", "PUT", "GET"] + ["DELETE"] * (segments[0] != "vhosts"))
        if verb == "GET" and segments[0].endswith("limits"):
            segments = segments[:2]
        return self.http(verb, segments, body if verb == "PUT" else None)
