"""The flows of MQTT, one class for each kind of session."""

import math
from contextlib import closing
from functools import partial

from paho.mqtt.client import MQTTv5, MQTTv311

from maintenance.clients import Mqtt, mqtt_session
from maintenance.cluster import HOME, QUORUM_SESSIONS
from maintenance.flow import Flow, Run


class MqttFlow(Flow):
    publisher_version = MQTTv5

    def __init__(self, run: Run, kind: str, nodes: tuple[int, int], qos: int, published: int | None = None) -> None:
        """The subscription has `qos`. So has the publisher, unless `published` gives it another QoS."""
        self.qos = qos
        self.published = qos if published is None else published
        connect = partial(Mqtt, qos=self.published, version=self.publisher_version)
        super().__init__(run, f"{type(self).__name__}-{self.published}to{qos}", kind, nodes, connect)

    def repeated(self) -> set[int]:
        return super().repeated() if self.published == 1 else self.ledger.repeated(requeues=False)


class CleanSession(MqttFlow):
    """The subscription and its messages end with the subscriber's connection."""

    def declare(self) -> None:
        """Each connection gets a new queue."""

    def lost(self) -> set[int]:
        owed = set()
        for role, connection in self.connections:
            if role == "consumer":
                received = [number for number, receiver in self.ledger.deliveries if receiver is connection]
                end = max(received, default=0) if connection.ended else len(self.ledger.publishes)
                owed |= {number for number in range(end) if self.ledger.publishes[number].time > connection.ready}
        return self.ledger.missing() & owed


class StoredSession(MqttFlow):
    """The subscriber resumes its session whenever it is disconnected."""

    members = 1
    filter_prefix = ""

    def has_one_copy(self) -> bool:
        # The queue of a session gets no replicas by default.
        return self.kind == "classic"

    def declare(self) -> None:
        self.sessions = [mqtt_session(f"{self.name}-{member}") for member in range(self.members)]
        node = QUORUM_SESSIONS if self.kind == "quorum" else HOME
        for session in self.sessions:
            with closing(Mqtt(self.run.vhost, node, self.qos, session)) as client:
                client.subscribe(self.filter_prefix + self.name)

    def start(self) -> None:
        self.spawn("publisher", self.publisher_node, self.connect, self.publish)
        self.resume()

    def resume(self) -> None:
        for member, session in enumerate(self.sessions):
            connect = partial(Mqtt, qos=self.qos, stored=session)
            self.spawn(f"subscriber {member}", (self.consumer_node + member) % 3, connect, self.consume)

    def missing(self) -> set[int]:
        # A QoS 0 message is not sent again after its queue has restarted or its connection has ended. In both cases, no
        # client can tell which messages were on their way during the command.
        disconnected = any(connection.ended for role, connection in self.connections if role != "publisher")
        if (self.published == 0 and self.queue_restarts) or (self.qos == 0 and disconnected):
            return {number for number in self.ledger.missing() if self.ledger.publishes[number].time > self.run.command_ended}
        return self.ledger.missing()

    def lost(self) -> set[int]:
        return self.missing() if self.qos > 0 else set()

    def dropped(self) -> set[int]:
        return self.missing() if self.qos == 0 else set()


class Mqtt3Publisher(StoredSession):
    """MQTT 3 can refuse a publish only by disconnecting, so the publish has to wait for its queue."""

    publisher_version = MQTTv311


class SharedSubscription(StoredSession):
    """Two stored sessions on different nodes share the messages."""

    members = 2
    filter_prefix = "$share/group/"

    def has_one_copy(self) -> bool:
        return self.kind == "single"


class AbsentSession(StoredSession):
    """The subscriber returns only after the command, so none of its messages can have been sent before."""

    def start(self) -> None:
        self.spawn("publisher", self.publisher_node, self.connect, self.publish)

    def after_command(self) -> None:
        self.resume()

    def works_since(self, start: float) -> bool:
        return len(self.ledger.publishes) > 2 if self.run.command_ended == math.inf else super().works_since(start)

    def missing(self) -> set[int]:
        return super().missing() if self.run.has_old_nodes else self.ledger.missing()

    def lost(self) -> set[int]:
        return self.missing()

    def dropped(self) -> set[int]:
        return set()
