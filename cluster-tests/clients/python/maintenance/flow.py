"""A flow of numbered messages: its clients' threads, and the rules by which it is judged."""

import itertools
import math
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from threading import Event, Thread

from maintenance.clients import Amqp091, Client, Connect, Rejected
from maintenance.cluster import HOME, Vhost
from maintenance.ledger import Connection, Delivery, Ledger, Publish

RECONNECT_DELAY = 0.2


@dataclass
class Run:
    """What the flows share during one command."""

    vhost: Vhost
    # The nodes that the command takes out of service.
    leaving: set[int]
    # Whether the nodes restart with their unreplicated queues.
    restarts: bool
    # Whether a node may run a release before 0.11, whose unreplicated queues lose QoS 0 messages in a restart.
    has_old_nodes: bool = False
    command_ended: float = math.inf
    stop_publishing: Event = field(default_factory=Event)
    disconnect: Event = field(default_factory=Event)


class Flow:
    """A publisher and a consumer of one durable queue. Subclasses start other clients, or state other rules."""

    # Seconds between two publishes.
    interval = 0.4

    def __init__(self, run: Run, label: str, kind: str, nodes: tuple[int, int], connect: Connect = Amqp091) -> None:
        """`kind` is the queue's type, or one of `CLASSIC_KINDS`. The publisher and the consumer begin on `nodes`."""
        self.run = run
        self.name = f"{label}-{kind}"
        self.kind = kind
        self.publisher_node, self.consumer_node = nodes
        self.connect = connect
        self.queue_restarts = run.restarts and self.has_one_copy()
        self.ledger = Ledger()
        self.threads: list[Thread] = []
        self.connections: list[tuple[str, Connection]] = []
        # The roles that have no connection now, with the reason.
        self.offline: dict[str, str] = {}

    def has_one_copy(self) -> bool:
        return self.kind == "single"

    def declare(self) -> None:
        self.run.vhost.declare(self.name, self.kind)

    def start(self) -> None:
        self.spawn("publisher", self.publisher_node, self.connect, self.publish)
        self.spawn("consumer", self.consumer_node, self.connect, self.consume, self.name)

    def after_command(self) -> None:
        """Starts the clients that stay away during the command."""

    def spawn(self, role: str, node: int, connect: Connect, step: Callable[..., None], queue: str | None = None) -> None:
        """Starts a client that subscribes to `queue`, if any, and repeats `step(client, connection)` until the run ends."""

        def serve(node: int) -> None:
            dialled = time.time()
            with closing(connect(self.run.vhost, node)) as client:
                if queue:
                    client.subscribe(queue, self.kind == "stream")
                connection = Connection(node, dialled, time.time())
                self.connections.append((role, connection))
                del self.offline[role]
                try:
                    while not self.run.disconnect.is_set():
                        step(client, connection)
                except Exception as error:
                    connection.error = error
                    connection.ended = time.time()
                    raise

        def stay_connected() -> None:
            # Clients fail over to the other nodes, so that they are connected while the queues' node is away.
            others = [other for other in range(3) if other != HOME]
            for target in itertools.chain([node], itertools.cycle(others)):
                try:
                    serve(target)
                except Exception as error:  # noqa: BLE001 - each library has its own errors, and `faults` judges them
                    self.offline[role] = repr(error)
                if self.run.disconnect.wait(RECONNECT_DELAY):
                    return

        self.offline[role] = "connecting"
        self.threads.append(Thread(target=stay_connected, name=f"{self.name} {role}", daemon=True))
        self.threads[-1].start()

    def publish(self, client: Client, connection: Connection, **options: str) -> None:
        time.sleep(self.interval)
        if not self.run.stop_publishing.is_set():
            publish = Publish(time.time(), (connection,), client.confirms)
            client.publish(self.name, str(self.ledger.add(publish)), **options)
            publish.confirmed = client.confirms

    def consume(self, client: Client, connection: Connection) -> None:
        if body := client.receive():
            self.ledger.deliveries.append(Delivery(int(body), connection))
            client.ack()

    def works_since(self, start: float) -> bool:
        """Whether all clients are connected, and two messages that were sent after `start` have arrived."""
        return not self.offline and len(self.ledger.received_since(start)) >= 2

    def lost(self) -> set[int]:
        return self.ledger.missing()

    def dropped(self) -> set[int]:
        """The missing QoS 0 messages that may have been sent. They are no loss if the broker has counted them."""
        return set()

    def repeated(self) -> set[int]:
        # An unreplicated queue that restarts delivers its unacknowledged messages again.
        return set() if self.queue_restarts else self.ledger.repeated(requeues=True)

    def reordered(self) -> set[int]:
        requeues = self.queue_restarts or any(connection.ended for role, connection in self.connections if role != "publisher")
        return set() if requeues and self.kind != "stream" else self.ledger.overtaken()

    def may_end(self, connection: Connection) -> bool:
        if isinstance(connection.error, Rejected) and self.queue_restarts:
            return True
        if self.run.restarts:
            return self.run.vhost.nodes[connection.node].was_restarting(connection.dialled, connection.ended)
        return connection.node in self.run.leaving

    def faults(self) -> Iterator[str]:
        if not self.works_since(self.run.command_ended):
            yield f"did not go on after the command; clients without a connection: {self.offline}"
        for verb, numbers in ("lost", self.lost()), ("repeated", self.repeated()), ("reordered", self.reordered()):
            if numbers:
                sent = clock(self.ledger.publishes[min(numbers)].time)
                yield f"{verb} {len(numbers)} of {len(self.ledger.publishes)}, sent from {sent} on: {sorted(numbers)[:20]}"
        for role, connection in self.connections:
            if connection.ended and not self.may_end(connection):
                yield f"the {role} on node {connection.node} failed at {clock(connection.ended)}: {connection.error!r}"


def clock(unix_time: float) -> str:
    """The time of day as the nodes log it."""
    return f"{time.strftime('%H:%M:%S', time.gmtime(unix_time))}.{int(unix_time % 1 * 1000):03}"
