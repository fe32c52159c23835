"""Reads what the broker publishes about itself."""

from amqp10.case import Case
from amqp10.raw import TIMEOUT
from scenario import get_within


class Tap:
    """A queue on node 1 that is bound to an exchange."""

    def __init__(self, case: Case, vhost: str = "audit", exchange: str = "amq.rabbitmq.event") -> None:
        case.ctl("set_permissions", "-p", vhost, "guest", ".*", ".*", ".*")
        self.channel = case.scenario.connect(1, virtual_host=vhost, heartbeat=0).channel()
        self.queue = self.channel.queue_declare("", exclusive=True).method.queue
        self.channel.queue_bind(self.queue, exchange, "#")
        self.seen: list[dict] = []

    def matching(self, key: str, **headers: object) -> list[dict]:
        return [seen for seen in self.seen if {"key": key, **headers}.items() <= seen.items()]

    def expect(self, key: str, **headers: object) -> dict:
        """Reads up to a message with these headers. Returns all of them, with `key` and `body`."""
        while not (found := self.matching(key, **headers)):
            got = get_within(self.channel, self.queue, TIMEOUT, auto_ack=True)
            assert got, f"no {key} with {headers} in {self.matching(key)}"
            self.seen.append({**got[1].headers, "key": got[0].routing_key, "body": got[2]})
        return found[0]

    def catch_up(self, case: Case) -> None:
        """Reads all earlier events of every node."""
        for index, node in enumerate(case.nodes):
            case.pika(index).connection.channel(99)
            self.expect("channel.created", node=node["name"], number=99)
