"""Programs in which a message is published in one protocol, and received in all of them."""

from typing import Any

from .codec import Field
from .generator import HOUR, PROPERTIES, QUEUES, STREAM, Generator, plain
from .step import VHOST, Step

UUID = "0b7c1d52-6f0e-4c3a-9d41-7a2e5b8c9f10"
BINARY = "\udcff\x01"
SCALARS: list[Field] = [
    ("S", "v"), ("S", ""), ("S", "ü:\n"), ("t", True), ("V", None), ("x", BINARY), ("x", "text"), ("d", 1.5), ("f", 2.5),
    ("T", 1_700_000_000), *((kind, 7) for kind in "bBsuIil"),
]  # fmt: skip
NESTED: list[Field] = [("A", [("S", "a"), ("I", 1)]), ("F", {"k": ("S", "v")})]
# RabbitMQ 4.2.5 fails on a void annotation, and on a UUID among the application properties.
ANNOTATIONS = [field for field in SCALARS + NESTED if field[0] != "V"]
HEADERS = dict.fromkeys(["h", "i"], SCALARS + NESTED) | dict.fromkeys(["x-h", "x-opt-h"], ANNOTATIONS)
REPLY_ADDRESSES = ["replies", "a b/c", "/queues/r", "/topic/r"]
BASIC = PROPERTIES | {
    "content_type": ["application/json", "text/plain; charset=utf-8"],
    "correlation_id": ["id", UUID, f"urn:uuid:{UUID}"],
    "delivery_mode": [1, 2],
    "expiration": [str(HOUR)],
    "message_id": ["id", f"urn:uuid:{UUID}"],
    "priority": [0, 2, 9],
    "reply_to": REPLY_ADDRESSES,
    "timestamp": [1_700_000_000],
}
IDS: list[Field] = [("S", "id"), ("U", UUID), ("L", 7), ("x", BINARY), ("S", "i" * 300)]
AMQP10: dict[str, list[Field]] = {
    "address": [("S", "/queues/to")],
    "body": [("S", "text"), ("x", ""), *NESTED],
    "content_encoding": [("S", "gzip")],
    "content_type": [("S", "text/plain")],
    "correlation_id": IDS,
    "creation_time": [("d", 1_700_000_000.5)],
    "durable": [("t", True)],
    "expiry_time": [("d", 4e9)],
    "group_id": [("S", "group")],
    "group_sequence": [("l", 3)],
    "id": IDS,
    "priority": [("l", 0), ("l", 9)],
    "reply_to": [("S", address) for address in REPLY_ADDRESSES],
    "subject": [("S", "subject")],
    "ttl": [("l", HOUR // 1000)],
}
MQTT: dict[str, list[Any]] = {
    "ContentType": ["text/plain"],
    "CorrelationData": [b"id", b"\xff\x01", UUID.encode()],
    "MessageExpiryInterval": [HOUR // 1000],
    "PayloadFormatIndicator": [0, 1],
    "ResponseTopic": ["re/ply", "r.e/ply"],
    "UserProperty": [[("h", "v")], [("x-h", "1"), ("ü", "")]],
}
STOMP: dict[str, list[Any]] = {
    **{name: values for name, values in BASIC.items() if name not in ("delivery_mode", "message_id", "cluster_id")},
    "amqp-message-id": ["id"],
    "persistent": ["true", "false"],
    "h": ["v", r"a\cb"],
    "x-h": ["1"],
}


class Crossing(Generator):
    """The queues q0, q1 and q2 are read over AMQP 0-9-1, AMQP 1.0 and STOMP, and q3 over HTTP. A stream serves the first three."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.oddness = 0.0
        self.kind = self.pick(["classic", "classic", "classic", "quorum", "stream"])

    def program(self) -> list[Step]:
        sources = [STREAM] * 3 if self.kind == "stream" else [*QUEUES, "q3"]
        steps = [step for queue in dict.fromkeys(sources) for step in self.bound(queue, "a.#", {"x-queue-type": self.kind})]
        steps += self.bound("wait", "wait", {"x-message-ttl": 1, "x-dead-letter-exchange": "amq.topic", "x-dead-letter-routing-key": "a.b"})
        steps += [
            Step("basic.qos", {"count": 100}),
            Step("basic.consume", {"queue": sources[0], "consumer": sources[0]}),
            Step("amqp10.subscribe", {"source": sources[1]}),
            Step("stomp.subscribe", {"source": sources[2]}),
            Step("mqtt.subscribe", {"source": "a/#"}),
        ]

        fetch = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}
        for _ in range(3):
            steps.append(self.send(self.pick(["a.b"] * 4 + ["wait"]), self.pick(["text", '{"ü": 1}', ""])))
            steps += [Step(f"{protocol}.receive", {}) for protocol in ("amqp10", "stomp", "mqtt")]
            steps += [self.http("POST", ["queues", VHOST, "q3", "get"], fetch)] * ("q3" in sources)
        return steps

    def bound(self, queue: str, key: str, arguments: dict[str, Any]) -> list[Step]:
        return [
            Step("queue.declare", {"queue": queue, "durable": True, "arguments": self.fields(arguments)}),
            Step("queue.bind", {"queue": queue, "exchange": "amq.topic", "key": key}),
        ]

    def send(self, key: str, body: str) -> Step:
        protocol = self.pick(["basic", "amqp10", "mqtt", "stomp", "http"])
        headers = self.some(HEADERS, 3)
        if protocol == "http":
            in_json = {name: plain(field) for name, field in headers.items() if field[0] not in "xV"}
            message = {"routing_key": key, "properties": self.some(BASIC, 4) | {"headers": in_json}, "payload": body}
            return self.http("POST", ["exchanges", VHOST, "amq.topic", "publish"], message | {"payload_encoding": "string"})

        values: dict[str, Any] = {"key": key, "body": body}
        if protocol == "basic":
            values |= {"exchange": "amq.topic", "properties": self.some(BASIC, 4) | {"headers": headers}}
        elif protocol == "amqp10":
            annotations = {name: field for name, field in headers.items() if name.startswith("x-")}
            application = self.some({"h": [*SCALARS, ("y", "symbol"), ("L", 7)]}, 1)
            values["properties"] = self.some(AMQP10, 5) | {"annotations": ("F", annotations), "properties": ("F", application)}
        elif protocol == "mqtt":
            values["properties"] = self.some(MQTT, 3) | {"qos": self.pick([0, 1])}
        else:
            values["properties"] = self.some(STOMP, 4)
        return Step(f"{protocol}.publish", values)
