"""One service or virtual host tries the target, and goes back. The peer, which may be a RabbitMQ, is the source."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pika
import pytest
from harness.wait import until
from pika.adapters.blocking_connection import BlockingChannel

from .moves import fields, login, planned, varied
from .shop import read_log, stored_offset
from .site import TIMEOUT, Site

Command = Callable[..., str]
CLIENTS_STAY = ("--accept", "consumers", "--accept", "publishers")


@pytest.fixture
def words(home: Site, peer: Site) -> Iterator[list[str]]:
    for site in [home, peer]:
        site.channel.confirm_delivery()
    with planned(home, peer) as words:
        yield words


@pytest.fixture
def cutover(home: Site, words: list[str]) -> Command:
    return lambda *options, status=0: home.warren(*words, *options, status=status)


@pytest.fixture
def begin(peer: Site, cutover: Command) -> Command:
    """Starts the links of the case's virtual host. Later commands have to remember these options."""
    return lambda *options: cutover("--until", "federation", "--vhost", peer.vhost, "--skip-users", *options)


def receive(channel: BlockingChannel, queue: str, count: int) -> list[tuple]:
    """Acknowledges and returns `count` deliveries. The consumer stays."""
    deliveries = channel.consume(queue, inactivity_timeout=TIMEOUT)
    received = []
    for _ in range(count):
        method, properties, body = next(deliveries)
        assert method, f"received {len(received)} of {count}"
        channel.basic_ack(method.delivery_tag)
        received.append((method, properties, body))
    return received


def numbers(deliveries: list[tuple]) -> list[int]:
    return [int(body) for _, _, body in deliveries]


def carried(home: Site, queue: str, direction: str) -> int:
    [link] = [link for link in home.api("GET", f"federation-links/{home.v}") if link["queue"] == queue]
    return sum(tally[direction] for tally in link["tallies"].values())


def consumers(site: Site, queue: str) -> int:
    return site.channel.queue_declare(queue, passive=True).method.consumer_count


def test_messages_go_back_only_to_consumers(home: Site, peer: Site, begin: Command, cutover: Command) -> None:
    peer.queue("classic", "unread")
    peer.queue("quorum", x_queue_type="quorum")
    peer.channel.queue_declare("brief", durable=True, auto_delete=True)
    begin()
    workers = {name: peer.connect() for name in ["classic", "quorum", "brief"]}
    for name in [*workers, "unread"]:
        home.publish(name, range(20))
    next(workers["classic"].consume("classic", inactivity_timeout=0.01))
    said = until(lambda: cutover("--status"), lambda said: "has 20 messages in the target" in said)
    assert "add --two-way" in said and "unread" not in said, said
    workers["classic"].cancel()

    cutover("--until", "federation", "--two-way")
    for name, worker in workers.items():
        assert numbers(receive(worker, name, 20)) == list(range(20))
    until(lambda: sum(carried(home, name, "returned") for name in workers) == 60)
    assert (home.depth("unread"), home.depth("brief")) == (20, 0)

    # The drain consumes from the source too, and gets nothing back.
    for worker in workers.values():
        worker.connection.close()
    until(lambda: consumers(peer, "quorum") == 0)
    peer.publish("quorum", range(20))
    assert "found 20, arrived 20, left behind 0; returned 60 to the source" in cutover(*CLIENTS_STAY)


def link_as_plain_user(peer: Site, words: list[str]) -> None:
    """A Warren stands for RabbitMQ through a user who is no administrator."""
    login(peer, "link").connection.close()
    plan = json.loads(Path(words[2]).read_text())
    plan["source"]["amqp"] = peer.address.replace("guest:guest", "link:link")
    Path(words[2]).write_text(json.dumps(plan))


def test_a_message_that_the_source_does_not_route_stays(home: Site, peer: Site, words: list[str], begin: Command) -> None:
    """The source confirms such a message too, after it has returned it."""
    link_as_plain_user(peer, words)
    peer.queue("q", x_queue_type="quorum")
    begin("--two-way")
    worker = peer.connect()
    home.publish("q", range(1))
    receive(worker, "q", 1)

    # The binding that leads nowhere keeps the link's exchange from deleting itself.
    [exchange] = [item["name"] for item in peer.api("GET", f"exchanges/{peer.v}") if item["name"].startswith("warren")]
    peer.channel.exchange_bind("amq.fanout", exchange)
    peer.channel.queue_unbind("q", exchange, "")
    home.publish("q", range(1, 20))
    assert numbers(receive(worker, "q", 19)) == list(range(1, 20))


def test_a_message_that_would_change_stays_until_that_is_allowed(home: Site, peer: Site, words: list[str], begin: Command, cutover: Command) -> None:
    link_as_plain_user(peer, words)
    peer.queue("q", x_queue_type="quorum", x_delivery_limit=1)
    peer.channel.queue_bind("q", "amq.topic", "job.#")
    begin("--two-way")

    clerk = login(home, "clerk")
    for number, user in enumerate([None, None, "clerk", None]):
        clerk.basic_publish("amq.topic", "job.a", str(number), varied(1, user_id=user))
    worker = peer.connect()
    kept = fields(receive(worker, "q", 2)[1])
    assert (kept["key"], kept["headers"]) == ("job.a", varied(1).headers)
    until(lambda: cutover("--status"), lambda said: "has 2 messages in the target" in said and "impersonator" in said)

    cutover("--until", "federation", "--allow-changed-messages")
    assert [(body, properties.user_id) for _, properties, body in receive(worker, "q", 2)] == [(b"2", None), (b"3", None)]
    cutover("--undo", "federation")
    for site in [home, peer]:
        assert not [item for item in site.api("GET", f"exchanges/{site.v}") if item["name"].startswith("warren")]


def test_the_way_back_does_not_overfill_the_source(home: Site, peer: Site, begin: Command, cutover: Command) -> None:
    peer.fill("q", 5, x_max_length=5)
    assert "a burst can exceed these queues' length limit" in begin("--two-way")
    # Nobody consumes yet, so the target's queue drops the first two.
    home.publish("q", range(3, 10))
    said = cutover("--until", "federation")
    assert '2 from "q"' in said and "removed 2 by a length limit" in said, said

    worker = peer.connect()
    worker.basic_qos(prefetch_count=1)
    first, _, _ = next(worker.consume("q", inactivity_timeout=TIMEOUT))
    until(lambda: carried(home, "q", "returned"))
    until(lambda: "wait for room" in cutover("--status"))

    worker.basic_ack(first.delivery_tag)
    assert numbers(receive(worker, "q", 9)) == list(range(1, 10))


def test_a_client_that_polls_is_served_and_sees_redeliveries(home: Site, peer: Site, begin: Command) -> None:
    peer.queue("classic", "peeked")
    peer.queue("quorum", x_queue_type="quorum")
    peer.channel.queue_declare("brief", durable=True, auto_delete=True)
    names = ["classic", "quorum", "brief"]
    for name in [*names, "peeked"]:
        peer.publish(name, range(2))
        peer.channel.basic_reject(peer.channel.basic_get(name)[0].delivery_tag)
        peer.await_depth(name, 2)
    begin()

    home.api("POST", f"queues/{home.v}/peeked/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"})
    home.use(home.nodes[-1])
    for name in names:
        got = [until(lambda name=name: home.channel.basic_get(name, auto_ack=True), lambda got: got[0]) for _ in range(2)]
        assert {body: method.redelivered for method, _, body in got} == {b"0": True, b"1": False}, name
    assert (peer.depth("peeked"), consumers(peer, "brief")) == (2, 0)


def test_an_idle_link_takes_nothing_and_keeps_its_queue_from_expiring(home: Site, peer: Site, begin: Command) -> None:
    peer.fill("q", 1, x_expires=600_000)
    begin()
    home.take("q")
    until(lambda: consumers(peer, "q") == 0)
    peer.publish("q", range(3))

    # Nothing renews `clock`: once it has expired, so would `q` have.
    home.policy("^q$", expires=10_000)
    peer.depth("q")
    peer.policy("^q$", expires=10_000)
    peer.queue("clock", x_expires=11_000)
    until(lambda: peer.request("GET", f"queues/{peer.v}/clock")[0] == 404)
    assert peer.depth("q") == 3


def test_one_virtual_host_moves_with_the_options_of_the_first_run(home: Site, peer: Site, begin: Command, cutover: Command) -> None:
    with peer.sibling("-other") as other, home.sibling("-new") as renamed:
        other.fill("q", 3)
        other.queue("busy")
        other.channel.basic_consume("busy", lambda *_: None)
        login(peer, "old-admin", "administrator").connection.close()
        peer.fill("q", 5)
        peer.queue("audit")
        peer.shovel(src_queue="audit", dest_queue="q")
        peer.channel.connection.close()
        assert "no virtual host" in cutover("--vhost", "misspelt", status=64)
        assert "names a renamed vhost" in begin("--rename-vhost", f"{peer.vhost}={renamed.vhost}")
        peer.api("DELETE", f"parameters/shovel/{peer.v}/s")
        assert "differs" in cutover("--vhost", other.vhost, status=64)

        assert other.vhost not in cutover()
        assert (renamed.depth("q"), other.depth("q")) == (5, 3)
        assert [home.request("GET", path)[0] for path in [f"vhosts/{other.v}", "users/old-admin"]] == [404, 404]

        home.fill("own", 1)
        cutover("--undo", "definitions")
        peer.use(peer.node)
        assert (peer.depth("q"), home.depth("own")) == (5, 1)


def test_an_undo_restores_shovels_and_new_topology(home: Site, peer: Site, begin: Command, cutover: Command) -> None:
    peer.queue("audit", "archive", "retired")
    peer.shovel("old", src_uri=peer.uri, src_queue="audit", dest_queue="archive")
    assert "/old names the source by its address" in begin()
    peer.api("DELETE", f"parameters/shovel/{peer.v}/old")
    cutover(*CLIENTS_STAY)

    peer.channel.queue_delete("retired")
    home.channel.exchange_declare("refunds", "topic", durable=True)
    home.queue("refunds", x_queue_type="quorum")
    home.channel.queue_bind("refunds", "refunds", "eu.*")
    home.shovel("new", src_queue="refunds", dest_queue="audit")
    home.shovel("tied", src_uri=home.uri, src_queue="retired", dest_queue="archive")
    home.policy("^nothing$", max_length=1)
    undo = ["--undo", "federation", "--accept", "definitions"]
    assert "/tied cannot go back" in cutover(*undo, status=69)
    cutover(*undo, "--accept", "federation")

    assert (set(peer.parameters("shovel")), set(home.parameters("shovel"))) == ({"old", "new"}, {"tied"})
    assert not peer.api("GET", f"policies/{peer.v}") and peer.request("GET", f"queues/{peer.v}/retired")[0] == 404
    peer.channel.basic_publish("refunds", "eu.de", "0", pika.BasicProperties(delivery_mode=2), mandatory=True)
    peer.expect("archive", range(1))


def test_an_undo_raises_stream_offsets(home: Site, peer: Site, begin: Command, cutover: Command) -> None:
    """RabbitMQ spends an offset on the stored one, so the two streams number the later messages differently."""
    peer.queue("log", x_queue_type="stream")
    peer.publish("log", range(5))
    stored_offset(peer, 1)
    peer.publish("log", range(5, 10))
    messages = read_log(peer, 10)
    begin()

    stored_offset(home, 7)
    cutover("--undo", "federation")
    assert messages[stored_offset(peer)]["body"] == b"7"


def test_a_copy_keeps_the_initial_offset(home: Site, peer: Site, begin: Command, cutover: Command) -> None:
    """The stream is empty at the first pass. A RabbitMQ before 4.4 ignores the argument, and begins at 0."""
    peer.queue("log", x_queue_type="stream", x_stream_initial_offset=1000)
    begin()
    peer.publish("log", range(10))
    originals = read_log(peer, 10)
    stored_offset(peer, min(originals) + 1)

    assert "overtook" not in begin()
    assert list(read_log(home, 10)) == list(range(1000, 1010)) and stored_offset(home) == 1001

    stored_offset(home, 1007)
    assert "only the target has" not in cutover("--undo", "federation")
    assert originals[stored_offset(peer)]["body"] == b"7"


def test_the_preflight_warns_of_direct_replies(peer: Site, begin: Command) -> None:
    peer.queue("q")
    peer.channel.basic_consume("q", lambda *_: None)
    requester = login(peer, "requester")
    requester.basic_consume("amq.rabbitmq.reply-to", lambda *_: None, auto_ack=True)
    is_warren = "warren" in peer.node
    until(lambda: not is_warren or sum(channel["consumer_count"] for channel in peer.api("GET", f"vhosts/{peer.v}/channels")) == 2)

    [warning] = [line for line in begin().splitlines() if "direct reply-to" in line]
    assert ('user "requester"' if is_warren else "does not tell") in warning and "guest" not in warning, warning
