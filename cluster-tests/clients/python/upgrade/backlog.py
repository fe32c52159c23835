"""Queues whose backlogs last through the whole upgrade, and must then be complete in each cluster that has them."""

import time
from contextlib import closing
from itertools import pairwise

from maintenance.clients import PREFETCH, Amqp091, Client, Mqtt, mqtt_session
from maintenance.cluster import HOME, QUORUM_SESSIONS, TIMEOUT, Vhost
from maintenance.flow import Flow, Run, clock
from maintenance.ledger import Connection, Publish
from pika import BasicProperties

MESSAGES = 2000
BODY_BYTES = 4096
# Seconds for which a replicated queue may confirm nothing, including the time that its publisher takes to reconnect.
MAX_PAUSE = 10


class Backlog(Flow):
    """The queue is filled first, and its consumer is slower than its publisher."""

    interval = 0.2

    def __init__(self, run: Run, kind: str) -> None:
        super().__init__(run, type(self).__name__, kind, (1, 2))

    def fill(self, exchange: str = "") -> None:
        with self.run.vhost.connect(HOME) as connection:
            channel = connection.channel()
            channel.tx_select()
            for _ in range(MESSAGES):
                number = self.ledger.add(Publish(time.time(), (), wants_confirm=True, confirmed=True))
                channel.basic_publish(exchange, self.name, str(number).ljust(BODY_BYTES), BasicProperties(delivery_mode=2))
            channel.tx_commit()

    def consume(self, client: Client, connection: Connection) -> None:
        time.sleep(2 * self.interval)
        super().consume(client, connection)

    def reader(self, vhost: Vhost) -> Client:
        client = Amqp091(vhost, HOME)
        client.subscribe(self.name, self.kind == "stream")
        return client

    def check_pauses(self) -> None:
        times = [publish.time for publish in self.ledger.publishes[MESSAGES:] if publish.confirmed]
        pause, start = max((later - earlier, earlier) for earlier, later in pairwise([*times, self.run.command_ended]))
        print(f"{self.name}: the longest pause between confirmed publishes was {pause:.1f} s, from {clock(start)}")
        assert self.queue_restarts or pause <= MAX_PAUSE

    def check_contents(self, vhost: Vhost) -> None:
        """Reads the queue in the cluster of `vhost`, which must deliver each confirmed, unconsumed message once."""
        owed = self.ledger.missing() | (self.ledger.received() if self.kind == "stream" else set())
        numbers = []
        with closing(self.reader(vhost)) as client:
            deadline = time.monotonic() + TIMEOUT
            while owed and time.monotonic() < deadline:
                if body := client.receive():
                    client.ack()
                    numbers.append(int(body))
                    owed.discard(int(body))
                    deadline = time.monotonic() + TIMEOUT

        assert not owed, f"{self.name} lost {len(owed)} messages: {sorted(owed)[:20]}"
        # The last consumer has returned its prefetched messages in any order.
        numbers[:PREFETCH] = sorted(numbers[:PREFETCH])
        late = [later for earlier, later in pairwise(numbers) if later <= earlier]
        assert not late, f"{self.name} repeated or reordered {late[:20]}"
        print(f"{self.name}: {len(numbers)} messages in order")


class SessionBacklog(Backlog):
    """The backlog of a stored MQTT session whose subscriber is away."""

    def declare(self) -> None:
        with closing(self.reader(self.run.vhost)) as client:
            client.subscribe(self.name)

    def fill(self, exchange: str = "amq.topic") -> None:
        super().fill(exchange)

    def start(self) -> None:
        self.spawn("publisher", self.publisher_node, Mqtt, self.publish)

    def reader(self, vhost: Vhost) -> Client:
        return Mqtt(vhost, QUORUM_SESSIONS if self.kind == "quorum" else HOME, stored=mqtt_session(self.name))
