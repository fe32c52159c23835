"""What the clients of a flow have sent and received, and which of its messages are lost, repeated or out of order."""

from dataclasses import dataclass
from typing import NamedTuple


@dataclass(eq=False)
class Connection:
    """One connection of a client. The times are Unix times."""

    node: int
    dialled: float
    # When the client had logged in and subscribed.
    ready: float
    ended: float | None = None
    error: Exception | None = None


@dataclass
class Publish:
    time: float
    # The connections whose end may lose the message unless it was confirmed.
    path: tuple[Connection, ...]
    wants_confirm: bool
    confirmed: bool = False


class Delivery(NamedTuple):
    number: int
    connection: Connection


class Ledger:
    """A message's number is its index in `publishes`. No number is sent twice, so every repeat is the broker's.

    Clients only append to the lists, which other threads can therefore read at any time.
    """

    def __init__(self) -> None:
        self.publishes: list[Publish] = []
        self.deliveries: list[Delivery] = []

    def add(self, publish: Publish) -> int:
        self.publishes.append(publish)
        return len(self.publishes) - 1

    def received(self) -> set[int]:
        return {number for number, _ in self.deliveries}

    def received_since(self, time: float) -> set[int]:
        """The messages that were sent after this time and have arrived."""
        return {number for number in self.received() if self.publishes[number].time > time}

    def missing(self) -> set[int]:
        """The messages that must arrive and have not.

        A connection that ends may lose its last publishes without confirms, but none before one that has arrived.
        """
        received = self.received()
        last_received = {self.publishes[number].path: number for number in sorted(received)}

        def is_owed(number: int, publish: Publish) -> bool:
            if publish.wants_confirm:
                return publish.confirmed
            return not any(connection.ended for connection in publish.path) or number < last_received.get(publish.path, 0)

        return {number for number, publish in enumerate(self.publishes) if is_owed(number, publish)} - received

    def repeated(self, requeues: bool) -> set[int]:
        """The messages that came again. With `requeues`, a connection that ends may pass a message on to another."""
        holders: dict[int, list[Connection]] = {}
        for number, connection in self.deliveries:
            holders.setdefault(number, []).append(connection)

        def were_requeued(connections: list[Connection]) -> bool:
            return len(set(connections)) == len(connections) and sum(not each.ended for each in connections) <= 1

        return {number for number, each in holders.items() if len(each) > 1 and not (requeues and were_requeued(each))}

    def overtaken(self) -> set[int]:
        """The messages that a consumer got after a later message of the same publishing connection."""
        highest = {}
        late = set()
        for number, connection in self.deliveries:
            route = (self.publishes[number].path, connection)
            highest[route] = max(number, highest.get(route, 0))
            if number < highest[route]:
                late.add(number)
        return late
