"""What clients see when a node is drained, stopped, killed or paused."""

import os
import secrets
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pika
import pytest
from freezing import freeze

from maintenance.clients import (
    Amqp091,
    Amqp091Transacted,
    Client,
    Mqtt,
    Stomp,
    mqtt_session,
)
from maintenance.cluster import (
    COMMIT_GRACE,
    HOME,
    QUORUM_SESSIONS,
    TIMEOUT,
    Cluster,
    Node,
    Vhost,
    wait_for,
)

# The node that stays in service.
OTHER = 2
# The node whose drains announce a restart, in a case with the fixture `supervised`.
SUPERVISED = 1
NUMBERS = [str(number) for number in range(30)]
STOPS = pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL], ids=["stop", "kill"])

Open = Callable[..., Client]


@pytest.fixture
def client(vhost: Vhost) -> Iterator[Open]:
    """Opens clients that are closed after the case."""
    with ExitStack() as stack:
        yield lambda protocol, node, **options: stack.enter_context(closing(protocol(vhost, node, **options)))


@contextmanager
def stopped(cluster: Cluster, index: int, how: signal.Signals = signal.SIGTERM) -> Iterator[None]:
    node = cluster.nodes[index]
    observer = cluster.nodes[OTHER]
    departures = len(observer.times_of("peer is gone"))
    node.stop(how)
    try:
        wait_for("the node to count as gone", lambda: len(observer.times_of("peer is gone")) > departures)
        yield
    finally:
        cluster.start(node)


@pytest.fixture
def supervised(cluster: Cluster) -> None:
    """The case has to restart the node, which then has the defaults again."""
    node = cluster.nodes[SUPERVISED]
    with stopped(cluster, SUPERVISED):
        cluster.extra_settings[SUPERVISED] = ["shutdown.drain_announces_restart = true"]
        cluster.configure(node)
    del cluster.extra_settings[SUPERVISED]
    cluster.configure(node)


@contextmanager
def paused(node: Node) -> Iterator[None]:
    freeze(node.pid())
    try:
        yield
    finally:
        os.kill(node.pid(), signal.SIGCONT)


def receive_until(consumer: Client, last: str) -> list[str]:
    """The bodies that arrive before `last`."""
    bodies = []
    deadline = time.monotonic() + TIMEOUT
    while (body := consumer.receive()) != last:
        assert time.monotonic() < deadline, f"{last!r} did not arrive after {bodies}"
        if body:
            bodies.append(body)
    return bodies


def await_queue(vhost: Vhost, name: str, **expected: object) -> None:
    wait_for(f"{name} to have {expected}", lambda: expected.items() <= vhost.queues().get(name, {}).items())


def leave_session(vhost: Vhost, client_id: str, node: int) -> str:
    """Stores a session with a QoS 0 subscription to `news`, and returns its queue's name."""
    with closing(Mqtt(vhost, node, 0, mqtt_session(client_id))) as subscriber:
        subscriber.subscribe("news")
    queue = f"mqtt-subscription-{client_id}qos0"
    await_queue(vhost, queue, consumers=0)
    return queue


def test_a_shared_subscription_outlasts_a_restart_of_its_queues_node(cluster: Cluster, vhost: Vhost, client: Open) -> None:
    founder = client(Mqtt, HOME)
    founder.subscribe("$share/group/single-jobs")
    # This session is clean, so disconnecting it would delete the group's queue.
    member = client(Mqtt, OTHER)
    member.subscribe("$share/group/single-jobs")
    founder.close()
    await_queue(vhost, "mqtt-shared-group/single-jobs", consumers=1, type="classic", node=vhost.nodes[HOME].name)

    # The member does not read yet, so all but its prefetch stays in the queue.
    publisher = client(Mqtt, OTHER)
    for body in [*NUMBERS, "end"]:
        publisher.publish("single-jobs", body)
    with stopped(cluster, HOME):
        received = receive_until(member, "1")
    assert {*received, "1", *receive_until(member, "end")} == set(NUMBERS)


@pytest.mark.usefixtures("supervised")
def test_a_dead_letter_outlasts_a_restart_that_a_plain_drain_announces(cluster: Cluster, vhost: Vhost, client: Open) -> None:
    # A replicated target would not be away.
    vhost.declare("single-failed", "single", SUPERVISED)
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "single-failed", "x-dead-letter-strategy": "at-most-once"}
    vhost.declare("jobs", "classic", OTHER, route)
    worker = client(Amqp091, OTHER)
    worker.publish("jobs", "job")
    worker.subscribe("jobs")
    receive_until(worker, "job")

    cluster.nodes[SUPERVISED].run("upgrade", "drain")
    with stopped(cluster, SUPERVISED):
        worker.reject()
        # The confirm shows that the queue has handled the rejection.
        worker.publish("jobs", "next")
    await_queue(vhost, "single-failed", messages=1)


class Amqp091LastCommit(Amqp091Transacted):
    """Counts a commit as successful once `tx.commit-ok` has arrived.

    If pika's blocking adapter reads that reply and `connection.close` together, it reports only the close.
    """

    def commit(self, queues: list[str], body: str) -> None:
        replies = []
        self.channel._impl.add_callback(replies.append, [pika.spec.Tx.CommitOk])
        try:
            super().commit(queues, body)
        except pika.exceptions.ConnectionClosedByBroker:
            if not replies:
                raise


def commit_during(command: tuple[str, str], cluster: Cluster, vhost: Vhost, client: Open, protocol: type) -> bool:
    """Checks that the command lets a commit finish. Returns false if the commit took longer than a node has to wait."""
    leaving, slow, _ = cluster.nodes
    jobs, prompt, late = (f"{name}-{secrets.token_hex(2)}" for name in ("jobs", "prompt", "single-late"))
    vhost.declare(jobs, "classic", OTHER)
    vhost.declare(prompt, "classic", OTHER)
    # A replicated queue would go on without the paused node.
    vhost.declare(late, "single", cluster.nodes.index(slow))
    observer = client(Amqp091, OTHER)
    observer.publish(jobs, "job")
    observer.subscribe(prompt)
    worker = client(protocol, HOME)
    worker.subscribe(jobs)
    receive_until(worker, "job")

    ended = []
    try:
        with ThreadPoolExecutor() as pool, paused(slow):
            # One result arrives at once. The other waits for the paused node, and so does the acknowledgement.
            commit = pool.submit(worker.commit, [prompt, late], "result")
            receive_until(observer, "result")
            commit.add_done_callback(lambda _: ended.append(time.monotonic()))
            began = time.monotonic()
            operation = pool.submit(leaving.run, *command)
            wait_for("the listener to close", lambda: not leaving.accepts_clients())
        operation.result()
        if commit.exception() and ended[0] - began >= COMMIT_GRACE:
            return False

        commit.result()
        await_queue(vhost, late, messages=1)
        await_queue(vhost, jobs, messages=0, consumers=0)
        return True
    finally:
        leaving.stop(signal.SIGTERM)
        cluster.start(leaving)


@pytest.mark.parametrize("protocol", [Amqp091LastCommit, Stomp], ids=["amqp", "stomp"])
@pytest.mark.parametrize("command", [("upgrade", "drain"), ("ctl", "shutdown")], ids=["drain", "stop"])
def test_a_commit_that_has_begun_finishes(cluster: Cluster, vhost: Vhost, client: Open, protocol: type, command: tuple[str, str]) -> None:
    # On a starved host, the paused node can take too long to reconnect to its peers.
    assert any(commit_during(command, cluster, vhost, client, protocol) for _ in range(5))


@STOPS
def test_a_stored_qos_0_subscription_on_an_absent_node_holds_up_no_publisher(
    cluster: Cluster, vhost: Vhost, client: Open, how: signal.Signals
) -> None:
    queue = leave_session(vhost, "away", HOME)
    listener = client(Mqtt, OTHER)
    listener.subscribe("news")
    publisher = client(Mqtt, OTHER)
    earlier_drops = cluster.nodes[OTHER].metric("warren_publishes_dropped_total")

    with stopped(cluster, HOME, how):
        for body in NUMBERS:
            publisher.publish("news", body)
        assert receive_until(listener, NUMBERS[-1]) == NUMBERS[:-1]

    def accounted_for() -> int:
        dropped = cluster.nodes[OTHER].metric("warren_publishes_dropped_total") - earlier_drops
        return dropped + vhost.queues()[queue].get("messages", 0)

    wait_for("each copy to arrive or be counted", lambda: accounted_for() == len(NUMBERS))


def test_a_qos_0_session_with_a_quorum_queue_resumes_without_its_node(cluster: Cluster, vhost: Vhost, client: Open) -> None:
    queue = leave_session(vhost, "away", QUORUM_SESSIONS)
    assert vhost.queues()[queue]["type"] == "quorum"
    cluster.nodes[QUORUM_SESSIONS].run("upgrade", "await_online_quorum_plus_one")

    with stopped(cluster, QUORUM_SESSIONS):
        publisher = client(Mqtt, OTHER)
        for body in [*NUMBERS, "end"]:
            publisher.publish("news", body)
        assert receive_until(client(Mqtt, OTHER, stored=mqtt_session("away")), "end") == NUMBERS


def test_a_qos_0_session_keeps_its_classic_queue_where_new_ones_get_quorum_queues(vhost: Vhost, client: Open) -> None:
    queue = leave_session(vhost, "old", HOME)
    publisher = client(Mqtt, OTHER)
    publisher.publish("news", "kept")

    subscriber = client(Mqtt, QUORUM_SESSIONS, qos=0, stored=mqtt_session("old"))
    subscriber.subscribe("weather")
    publisher.publish("weather", "end")
    assert receive_until(subscriber, "end") == ["kept"]
    assert vhost.queues()[queue]["type"] == "classic"


def consume_transient_queue(client: Open) -> Amqp091:
    client(Amqp091, HOME).channel.queue_declare("transient")
    consumer = client(Amqp091, OTHER)
    consumer.subscribe("transient")
    return consumer


@STOPS
def test_a_transient_queues_consumer_is_cancelled_when_its_node_ends(cluster: Cluster, client: Open, how: signal.Signals) -> None:
    consumer = consume_transient_queue(client)
    with stopped(cluster, HOME, how):
        with pytest.raises(ConnectionError, match="cancelled"):
            receive_until(consumer, "a cancellation")

        # The client recovers on the same channel, while the node is still away.
        consumer.channel.queue_declare("transient")
        consumer.subscribe("transient")
        consumer.publish("transient", "anew")
        assert receive_until(consumer, "anew") == []


def test_a_transient_queues_consumer_outlasts_a_pause_of_its_node(cluster: Cluster, client: Open) -> None:
    consumer = consume_transient_queue(client)
    observer = cluster.nodes[OTHER]
    suspicions = len(observer.times_of("peer is down"))
    with paused(cluster.nodes[HOME]):
        wait_for("the node to be suspected", lambda: len(observer.times_of("peer is down")) > suspicions)
        assert [consumer.receive() for _ in range(6)] == [None] * 6

    consumer.publish("transient", "still there")
    assert receive_until(consumer, "still there") == []
