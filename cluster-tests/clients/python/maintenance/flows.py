"""The flows with more than a publisher and a consumer, and the list of all flows."""

import itertools
import time
import uuid
from collections import Counter
from collections.abc import Iterator

from maintenance.clients import (
    Amqp091,
    Amqp091Transacted,
    Amqp091Unconfirmed,
    Amqp10,
    Client,
    Stomp,
    Stream,
)
from maintenance.cluster import COMMIT_GRACE, HOME, Vhost
from maintenance.flow import Flow, Run
from maintenance.ledger import Connection, Delivery, Ledger, Publish
from maintenance.mqtt_flows import (
    AbsentSession,
    CleanSession,
    Mqtt3Publisher,
    SharedSubscription,
    StoredSession,
)

QUEUES = ("classic", "single", "mirrored", "quorum")
SESSION_QUEUES = ("classic", "mirrored", "quorum")
DIRECT_REPLIES = "amq.rabbitmq.reply-to"


class DeadLetters(Flow):
    """A worker rejects every message, and its queue passes them on to a classic queue on another node."""

    def declare(self) -> None:
        # One flow has the defaults at both ends. The others have the target that is hardest to reach.
        self.target_kind = "classic" if self.kind == "classic" else "single"
        self.target = f"dead-{QUEUES.index(self.kind)}-{self.target_kind}"
        self.run.vhost.declare(self.target, self.target_kind)
        route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": self.target}
        self.run.vhost.declare(self.name, self.kind, self.publisher_node, route)

    def start(self) -> None:
        self.spawn("publisher", self.publisher_node, Amqp091, self.publish)
        self.spawn("worker", self.consumer_node, Amqp091, self.reject, self.name)
        self.spawn("consumer", self.consumer_node, Amqp091, self.consume, self.target)

    def reject(self, client: Amqp091, _connection: Connection) -> None:
        if client.receive():
            client.reject()

    def repeated(self) -> set[int]:
        target_restarts = self.run.restarts and self.target_kind == "single"
        return set() if target_restarts else super().repeated()


class Transactions(Flow):
    """A worker publishes a result and acknowledges its job in one transaction.

    Half a commit shows as a job without a result, or as a job with results from two commits.
    """

    # Often enough that a drain is likely to meet a commit.
    interval = 0.03
    # On a slow host the publisher would outrun the worker.
    max_backlog = 10

    def declare(self) -> None:
        super().declare()
        self.results = f"{self.name}-results"
        self.run.vhost.declare(self.results, self.kind)
        self.jobs = 0
        # The jobs whose commits took so long that a drain may have cut them off.
        self.overdue: set[int] = set()
        self.commits: list[tuple[int, str]] = []

    def start(self) -> None:
        self.spawn("publisher", self.publisher_node, Amqp091, self.add_job)
        self.spawn("worker", HOME, self.connect, self.work, self.name)
        self.spawn("consumer", self.consumer_node, Amqp091, self.consume, self.results)

    def add_job(self, client: Client, connection: Connection) -> None:
        if self.jobs < len(self.commits) + self.max_backlog:
            self.publish(client, connection)
            self.jobs += 1
        else:
            time.sleep(self.interval)

    def work(self, client: Amqp091Transacted | Stomp, _connection: Connection) -> None:
        if job := client.receive():
            began = time.monotonic()
            try:
                client.commit([self.results], f"{job} {uuid.uuid4()}")
            except Exception:
                if time.monotonic() - began >= COMMIT_GRACE:
                    self.overdue.add(int(job))
                raise

    def consume(self, client: Client, connection: Connection) -> None:
        if body := client.receive():
            job, commit = body.split()
            self.commits.append((int(job), commit))
            self.ledger.deliveries.append(Delivery(int(job), connection))
            client.ack()

    def repeated(self) -> set[int]:
        return super().repeated() - self.overdue

    def faults(self) -> Iterator[str]:
        yield from super().faults()
        results = Counter(job for job, _ in set(self.commits))
        done_twice = sorted(job for job, count in results.items() if count > 1 and job not in self.overdue)
        if done_twice and not self.queue_restarts:
            yield f"commits were half applied for the jobs {done_twice}"


class Requester(Amqp091):
    """Takes its replies from an exclusive queue."""

    def __init__(self, vhost: Vhost, node: int) -> None:
        super().__init__(vhost, node)
        self.reply_to = self.reply_queue()
        self.subscribe(self.reply_to, auto_ack=True)

    def reply_queue(self) -> str:
        return self.channel.queue_declare("", exclusive=True).method.queue


class DirectRequester(Requester):
    def reply_queue(self) -> str:
        return DIRECT_REPLIES


class Rpc(Flow):
    """Requests are confirmed. Replies are not, and need the connections of both the server and the requester."""

    def start(self) -> None:
        self.replies = Ledger()
        self.spawn("publisher", self.publisher_node, self.connect, self.request)
        self.spawn("server", self.consumer_node, Amqp091Unconfirmed, self.answer, self.name)

    def request(self, client: Requester, connection: Connection) -> None:
        if not client.inbox:
            self.publish(client, connection, reply_to=client.reply_to)
        if reply := client.receive():
            self.replies.deliveries.append(Delivery(int(reply), connection))

    def answer(self, client: Amqp091, connection: Connection) -> None:
        if request := client.receive():
            path = (connection, *self.ledger.publishes[int(request)].path)
            reply = self.replies.add(Publish(time.time(), path, wants_confirm=False))
            self.ledger.deliveries.append(Delivery(int(request), connection))
            client.publish(client.properties.reply_to, str(reply))
            client.ack()

    def lost(self) -> set[int]:
        # Each delivery of a request has one reply, so a reply's number is the index of that delivery.
        missing = self.replies.missing()
        return super().lost() | {request for reply, (request, _) in enumerate(self.ledger.deliveries) if reply in missing}


def all_flows(run: Run) -> Iterator[Flow]:
    # The nodes of a publisher and its consumer. Either may begin on the queues' node, or neither.
    away = (1, 2)
    places = itertools.cycle([away, (HOME, 1), (2, HOME), (2, 1), (1, HOME)])

    # Each queue lengthens the decommission, so not every client is combined with every queue type.
    for kind in ("single", "quorum", "stream", "classic"):
        for protocol in Amqp091, Amqp10, Stomp:
            yield Flow(run, protocol.__name__, kind, next(places), protocol)
    yield Flow(run, "Stream", "stream", (HOME, 2), Stream)

    yield Rpc(run, "Rpc", "quorum", (1, HOME), Requester)
    yield Rpc(run, "DirectRpc", "mirrored", away, DirectRequester)
    yield Transactions(run, "Amqp091Commits", "quorum", away, Amqp091Transacted)
    yield Transactions(run, "Amqp091Commits", "classic", away, Amqp091Transacted)
    yield Transactions(run, "StompCommits", "mirrored", away, Stomp)

    # These flows are owed the most while their clients stay connected.
    for kind in QUEUES:
        yield Flow(run, "Unconfirmed", kind, away, Amqp091Unconfirmed)
        yield DeadLetters(run, "DeadLetters", kind, away)
    for kind in SESSION_QUEUES:
        yield StoredSession(run, kind, away, qos=0)
        yield AbsentSession(run, kind, away, qos=0)
    yield AbsentSession(run, "classic", away, qos=0, published=2)
    yield Mqtt3Publisher(run, "classic", away, qos=1)

    for qos, kind in enumerate(("mirrored", "classic", "quorum")):
        yield CleanSession(run, "exclusive", next(places), qos)
        yield SharedSubscription(run, kind, (2, 1), qos)
    yield SharedSubscription(run, "single", (2, 1), qos=1)
    yield StoredSession(run, "quorum", (1, HOME), qos=1)
    yield StoredSession(run, "classic", (HOME, 1), qos=2)
    yield StoredSession(run, "mirrored", (2, HOME), qos=2)
    yield AbsentSession(run, "mirrored", (HOME, 1), qos=1)
    yield AbsentSession(run, "quorum", (HOME, 2), qos=2)
