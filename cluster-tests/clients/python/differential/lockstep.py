"""Runs a program on both brokers step by step, up to the first difference."""

import json
import time
from collections import Counter
from dataclasses import dataclass, replace
from typing import Any

from .allowed import MASKS, explain
from .client import OBSERVER, Client
from .difference import Difference
from .generator import ALL_RIGHTS, QUEUES, STREAM, path
from .members import explain_members
from .step import VHOST, Reply, Step

OWN_RIGHTS = path("permissions", VHOST, "guest")
DEATH_TIMES = ("time", "first-time", "last-time")
# The members of HTTP resources that do not depend on time, node or sampling.
STABLE = {
    "queues": ("name", "vhost", "type", "durable", "auto_delete", "exclusive", "arguments"),
    "exchanges": ("name", "vhost", "type", "durable", "auto_delete", "internal", "arguments"),
    "vhosts": ("name", "default_queue_type", "description", "tags"),
    "users": ("name", "tags", "limits", "hashing_algorithm"),
    "definitions": ("queues", "exchanges", "bindings", "policies"),
}


@dataclass(frozen=True)
class Pace:
    """Seconds to pause after each step, and to wait for the brokers' states to agree."""

    pause: float
    timeout: float


def scrubbed(value: Any) -> Any:
    """The value without generated names, the times of deaths, and what is allowed to differ."""
    if isinstance(value, dict):
        for _, mask in MASKS:
            value = mask(value)
        return {key: scrubbed(inner) for key, inner in value.items() if not (key in DEATH_TIMES and "reason" in value)}
    if isinstance(value, list | tuple):
        return type(value)(scrubbed(inner) for inner in value)
    return "amq.gen" if isinstance(value, str) and value.startswith("amq.gen-") else value


def unordered(value: Any) -> Any:
    return sorted(value, key=lambda item: json.dumps(item, sort_keys=True)) if isinstance(value, list) else value


def comparable(step: Step, reply: Reply) -> Reply:
    value = scrubbed(reply.value)
    if step.method == "GET":
        members = STABLE.get(step.values["path"].split("/")[0])
        if members and isinstance(value, dict):
            value = {name: unordered(value.get(name)) for name in members}
        value = unordered(value)
    if step.method == "queue.delete" and step.values["queue"] == STREAM and reply.code == 200:
        value = scrubbed(value | {"queue": STREAM})
    return Reply(reply.code, value, reply.text)


def delivered(state: dict[str, Any]) -> list[str]:
    """The bodies that all consumers together got."""
    events = [event for aspect, of_one in state.items() if aspect.startswith("consumer") for event in of_one]
    return sorted(event["body"] for event in events if isinstance(event, dict))


class Lockstep:
    def __init__(self, rabbitmq: Client, warren: Client) -> None:
        self.clients = (rabbitmq, warren)
        self.steps_run = 0
        self.allowed: Counter[str] = Counter()
        for client in self.clients:
            client.request("DELETE", path("vhosts", VHOST))
            client.request("PUT", path("vhosts", VHOST), {})
            client.request("PUT", OWN_RIGHTS, ALL_RIGHTS)

    def run(self, steps: list[Step], pace: Pace) -> Difference | None:
        """The first difference that is not allowed. An allowed one ends the program if the states may have diverged."""
        ended = False
        try:
            for count, step in enumerate(steps, 1):
                self.steps_run += 1
                if count < len(steps) and step.is_sent_with(steps[count]):
                    for client in self.clients:
                        client.run(step, pipelined=True)
                    continue

                replies = self._reimport(steps) if step.method == "reimport" else [client.run(step) for client in self.clients]
                rabbitmq, warren = (comparable(step, reply) for reply in replies)
                ended = ended or step.method == "connection.close" or rabbitmq.value == "connection"
                if rabbitmq != warren and not self._excuse([difference := Difference(steps[:count], "reply", rabbitmq, warren, ended)]):
                    unexplained = self._judge(difference)
                    both_refused = min(rabbitmq.code, warren.code) >= 400 and rabbitmq.value == warren.value
                    if unexplained or not (both_refused or step.method == "GET"):
                        return unexplained

                time.sleep(pace.pause)
                is_read = step.method == "GET" or step.method.endswith(".receive")
                if not is_read and (difference := self._await_agreement(steps[:count], ended, pace.timeout)):
                    difference.channel_ended = step.method == "channel.close" or rabbitmq.value in ("channel", "connection")
                    return self._judge(difference)
            return None
        finally:
            self._clean(steps)

    def _judge(self, difference: Difference) -> Difference | None:
        topic = explain(difference)
        if topic is None:
            return difference
        self.allowed[topic] += 1
        return None

    def _excuse(self, differences: list[Difference]) -> bool:
        """Whether only members differ that may, so that the program can go on."""
        topics = [explain_members(difference) for difference in differences]
        if not all(topics):
            return False
        self.allowed.update(set().union(*topics))
        return True

    def _await_agreement(self, steps: list[Step], ended: bool, timeout: float) -> Difference | None:
        """Deliveries, confirms and dead letters are asynchronous, so only a lasting difference counts."""
        deadline, delay = time.monotonic() + timeout, 0.002
        named = {step.values.get("queue") or step.values.get("path", "").rpartition("/")[2] for step in steps}
        queues = [queue for queue in QUEUES if queue in named]
        while True:
            rabbitmq, warren = (self._state(client, queues) for client in self.clients)
            aspects = sorted(key for key in rabbitmq | warren if rabbitmq.get(key) != warren.get(key))
            differences = [Difference(steps, aspect, rabbitmq.get(aspect), warren.get(aspect), ended) for aspect in aspects]
            if self._excuse(differences):
                for client in self.clients:
                    client.events.clear()
                return None
            if time.monotonic() > deadline:
                first = next(difference for difference in differences if not explain_members(difference))
                return replace(first, same_messages=delivered(rabbitmq) == delivered(warren))
            time.sleep(delay)
            delay *= 2

    @staticmethod
    def _state(client: Client, queues: list[str]) -> dict[str, Any]:
        depths = {f"depth {queue}": client.depth(queue) for queue in queues}
        client.catch_up(has_observed=bool(queues))
        return depths | scrubbed(client.events)

    def _reimport(self, steps: list[Step]) -> list[Reply]:
        """Empties both brokers, and imports what RabbitMQ exported."""
        definitions = self.clients[0].request("GET", path("definitions", VHOST)).value or {}
        self._clean(steps)
        return [client.request("POST", path("definitions", VHOST), definitions) for client in self.clients]

    def _clean(self, steps: list[Step]) -> None:
        """Deletes what the steps can have made, which is much faster than a new virtual host."""
        queues = {step.values["queue"] for step in steps if step.method == "queue.declare"} - {""}
        exchanges = {step.values["exchange"] for step in steps if step.method == "exchange.declare"}
        paths = {step.values["path"] for step in steps if step.method == "PUT"}
        for client in self.clients:
            client.disconnect()
            if OWN_RIGHTS in paths:
                client.request("PUT", OWN_RIGHTS, ALL_RIGHTS)
            # A shovel would declare its queues again, so what was made over HTTP goes first.
            for made in paths - {OWN_RIGHTS}:
                if made == path("vhosts", VHOST):
                    client.request("PUT", made, {"default_queue_type": "classic", "description": "", "tags": []})
                else:
                    # A declare drops line breaks from the name.
                    client.request("DELETE", made.replace("%0A", ""))
            for queue in queues:
                # The exclusive queues of the closed connection can outlast it for a moment.
                while client.run(Step("queue.delete", {"queue": queue}, OBSERVER)).code == 405:
                    time.sleep(0.01)
            for exchange in exchanges:
                client.run(Step("exchange.delete", {"exchange": exchange}, OBSERVER))
            client.events.clear()
