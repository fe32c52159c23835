"""Programs in which several connections work on the same queues."""

from collections.abc import Callable
from typing import Any

from .generator import HOUR, KEYS, QUEUES, STREAM, Generator, path
from .step import VHOST, Step

# One channel on each of three connections, and one on a fourth for what is left at the end.
WORKERS = [11, 21, 31]
DRAINER = 41
LIMITS: dict[str, list[Any]] = {
    "x-max-length": [1, 2, 4],
    "x-max-length-bytes": [6, 10],
    "x-overflow": ["drop-head", "reject-publish", "reject-publish-dlx"],
}
OPTIONS: dict[str, dict[str, list[Any]]] = {
    "classic": LIMITS | {"x-max-priority": [2, 9]},
    "quorum": LIMITS | {"x-delivery-limit": [0, 1, 2, -1], "x-dead-letter-strategy": ["at-least-once"]},
    "stream": {"x-max-age": ["7D"], "x-max-length-bytes": [10**9]},
}
MATCHED = [("S", "v"), ("S", "v"), ("x", "v"), ("I", 1), ("l", 1), ("t", True), ("A", [("S", "v")]), ("V", None)]


class Sharing(Generator):
    """Competing consumers, retries, transactions and pipelining. The dead letters of q0 go to q1, and those of q1 to q2."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.oddness = 0.0
        self.kind = self.pick(["classic", "classic", "classic", "quorum", "quorum", "stream"])
        self.queues = [STREAM] if self.kind == "stream" else ["q0", "q0", "q1"]
        self.exchange_type = self.pick([None, None, None, "direct", "topic", "fanout", "headers"])
        self.haste = self.pick([0.0, 0.6])
        # A TTL of zero races with whatever makes room for the message, and so ends many programs early.
        self.times = self.pick([[HOUR]] * 4 + [[HOUR, 0]])
        self.priorities = self.pick([[], [], [0, 1, 9]])
        self.modes = {channel: self.pick([None, "confirm.select", "confirm.select", "tx.select"]) for channel in WORKERS}
        self.consumers: list[Step] = []

    def program(self) -> list[Step]:
        steps = self.topology()
        for channel, mode in self.modes.items():
            steps += [Step(mode, {}, channel)] if mode else []
            steps.append(self.qos(channel))

        weights: dict[Callable[[int], Step], int] = {self.send: 9, self.answer: 9, self.subscribe: 2, self.disturb: 3}
        weights[self.fetch] = 0 if self.kind == "stream" else 2
        opening = self.random.sample([self.subscribe] * 3 + [self.send] * 3, 5)
        channel = WORKERS[0]
        for make in opening + self.random.choices(list(weights), list(weights.values()), k=25):
            # Only consecutive steps of one channel can be pipelined.
            channel = channel if self.chance(self.haste) else self.pick(WORKERS)
            steps.append(make(channel))
            if self.modes[channel] == "tx.select" and self.chance(0.6):
                steps.append(Step(self.pick(["tx.commit"] * 3 + ["tx.rollback"]), {}, channel))

        return steps + [Step("basic.consume", {"queue": queue, "consumer": f"rest of {queue}"}, DRAINER) for queue in QUEUES]

    def topology(self) -> list[Step]:
        steps = [Step("queue.declare", {"queue": queue, "durable": True}) for queue in QUEUES if queue not in self.queues]
        for queue in dict.fromkeys(self.queues):
            arguments = self.some(OPTIONS[self.kind], 2) | {"x-queue-type": self.kind}
            if self.kind != "stream":
                arguments |= self.some({"x-message-ttl": self.times}, 1)
                arguments |= self.flags(**{"x-single-active-consumer": 0.25})
                arguments |= self.dead_letters(queue) if self.chance(0.7) else {}
            self.declared[queue] = {"queue": queue, "durable": True, "arguments": self.fields(arguments)}
            steps.append(Step("queue.declare", self.declared[queue]))

        if self.exchange_type:
            steps.append(Step("exchange.declare", {"exchange": "e0", "type": self.exchange_type}))
            for queue in self.queues:
                arguments = self.matched() | self.table({"x-match": ["all", "any"]}, 1)
                key = self.pick([*KEYS[:2], "#"])
                steps.append(Step("queue.bind", {"queue": queue, "exchange": "e0", "key": key, "arguments": arguments}))
        return steps

    @staticmethod
    def dead_letters(queue: str) -> dict[str, str]:
        return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": QUEUES[QUEUES.index(queue) + 1]}

    def matched(self) -> dict[str, Any]:
        return self.some({"h": MATCHED, "i": MATCHED}, 2)

    def qos(self, channel: int) -> Step:
        return Step("basic.qos", {"count": self.pick([1, 2, 10])} | self.flags(**{"global": 0.15 * (self.kind == "classic")}), channel)

    def send(self, channel: int) -> Step:
        self.messages += 1
        properties = self.some({"delivery_mode": [1, 2], "expiration": [str(time) for time in self.times], "message_id": ["id"]}, 1)
        if self.priorities:
            properties["priority"] = self.pick(self.priorities)

        values = {"exchange": "", "key": self.pick(self.queues), "properties": properties, "body": f"m{self.messages}"}
        if self.exchange_type:
            properties["headers"] = self.matched()
            values |= {"exchange": "e0", "key": self.pick(KEYS[:2])}
        return Step("basic.publish", values | self.flags(mandatory=0.3, pipelined=self.haste), channel)

    def answer(self, channel: int) -> Step:
        method, values = self.pick([
            ("basic.ack", self.flags(multiple=0.3)),
            ("basic.ack", {"copy_to": self.pick(self.queues)}),
            ("basic.reject", self.flags(requeue=0.5)),
            ("basic.nack", self.flags(requeue=0.5, multiple=0.3)),
        ])  # fmt: skip
        return Step(method, values | {"pick": self.random.randrange(3)} | self.flags(pipelined=self.haste), channel)

    def subscribe(self, channel: int) -> Step:
        values = {"queue": self.pick(self.queues)}
        if self.kind == "stream":
            values["arguments"] = self.table({"x-stream-offset": ["first", "next", 0, "1h"]}, 1)
        else:
            values["arguments"] = self.table({"x-priority": [5, -1]}, 1)
            values |= self.flags(no_ack=0.15, exclusive=0.05)
        values["consumer"] = f"c{len(self.consumers)}" + "/no-ack" * ("no_ack" in values)
        self.consumers.append(Step("basic.consume", values, channel))
        return self.consumers[-1]

    def fetch(self, channel: int) -> Step:
        return Step("basic.get", {"queue": self.pick(QUEUES)}, channel)

    def disturb(self, channel: int) -> Step:
        queue = self.pick(self.queues)
        limits = {name.removeprefix("x-"): value for name, value in self.some(LIMITS | {"x-message-ttl": self.times}, 2).items()}
        policy = {"pattern": "^q0$", "definition": {"max-length-bytes": 10**9} | limits}
        cancels = [Step("basic.cancel", {"consumer": step.values["consumer"]}, step.channel) for step in self.consumers[-3:]]
        return self.pick([
            *cancels,
            self.qos(channel),
            Step("channel.close", {"code": 200}, channel),
            Step("basic.recover", {"requeue": True}, channel),
            Step("queue.declare", self.declared[queue], channel),
            Step(self.pick(["queue.purge", "queue.purge", "queue.delete"]), {"queue": queue}, channel),
            Step(self.pick(["PUT", "PUT", "DELETE"]), {"path": path("policies", VHOST, "p0") + "?force=true", "body": policy}),
        ])  # fmt: skip
