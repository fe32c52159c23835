"""A move changes no message and harms no source. The peer, which may be a RabbitMQ, is the source."""

import copy
import json
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pika
import pytest
from freezing import freeze
from harness.wait import until
from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import ChannelClosedByBroker

from .site import Site, alone
from .transfer import command, pace, proxy

PUT = "amq.warren.put"
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
# They count deliveries, also those to a command that was killed.
COUNTERS = ["x-delivery-count", "x-acquired-count"]


def login(site: Site, user: str, tags: str = "") -> BlockingChannel:
    site.api("PUT", f"users/{user}", {"password": user, "tags": tags})
    site.api("PUT", f"permissions/{site.v}/{user}", EVERYTHING)
    uri = site.uri.replace("guest:guest", f"{user}:{user}")
    channel = pika.BlockingConnection(pika.URLParameters(f"{uri}?heartbeat=0")).channel()
    channel.confirm_delivery()
    return channel


def varied(number: int, **more: object) -> pika.BasicProperties:
    headers = {"n": number, "nested": {"list": [1, "two", None]}, "CC": ["elsewhere"]} if number % 3 else None
    fields = {"content_type": "text/plain", "correlation_id": "c", "reply_to": "r", "timestamp": 1_700_000_000}
    fields |= {"type": "t", "app_id": "a", "expiration": "3600000" if number % 2 else None} | more
    return pika.BasicProperties(delivery_mode=2, message_id=str(number), priority=number % 5, headers=headers, **fields)


def fields(delivery: tuple) -> dict:
    method, properties, body = delivery
    headers = {name: value for name, value in (properties.headers or {}).items() if name not in COUNTERS}
    return vars(properties) | {"headers": headers, "exchange": method.exchange, "key": method.routing_key, "body": body}


def take_all(site: Site, name: str) -> list[dict]:
    return [fields(delivery) for delivery in site.take(name, site.depth(name))]


def transfer(home: Site, peer: Site, *more: str, status: int = 0) -> str:
    return home.warren(*command(home, peer, "--all-queues", *more), status=status)


def test_only_an_administrator_may_put(home: Site) -> None:
    home.queue("q")
    envelope = {"exchange": "orders", "routing-key": "k", "properties": "\0\0"}

    def refusal(channel: BlockingChannel, name: str = "q", **changes: str) -> int:
        try:
            channel.basic_publish(PUT, name, b"0", pika.BasicProperties(headers=envelope | changes))
        except ChannelClosedByBroker as error:
            return error.reply_code
        return 0

    assert refusal(login(home, "putter", "impersonator,policymaker,monitoring")) == 403
    assert refusal(login(home, "putter", "administrator"), "missing") == 404
    assert refusal(login(home, "putter", "administrator"), properties="\x10\0") == 406
    channel = login(home, "putter", "administrator")
    assert refusal(channel) == 0
    home.api("PUT", f"permissions/{home.v}/putter", EVERYTHING | {"write": "^$"})
    assert refusal(channel) == 403
    channel = login(home, "putter", "administrator")
    home.api("PUT", "users/putter", {"password": "putter", "tags": "policymaker"})
    assert refusal(channel) == 403
    upstream = {"value": {"uri": home.uri, "move": True}}
    assert home.request("PUT", f"parameters/federation-upstream/{home.v}/up", upstream, "putter:putter")[0] == 400
    [put] = take_all(home, "q")
    assert (put["exchange"], put["key"], put["headers"]) == ("orders", "k", {})


def test_a_message_that_is_too_large_holds_up_no_other(home: Site, peer: Site) -> None:
    peer.fill("q", 20, x_queue_type="quorum", x_delivery_limit=2)
    peer.channel.basic_publish("", "q", bytes(home.node["max_message_size"] + 1))
    peer.publish("q", range(20, 40))
    peer.await_depth("q", 41)
    assert "1 messages cannot be moved" in transfer(home, peer, "--attempts", "1", status=69)
    home.expect("q", range(40))
    peer.await_depth("q", 1)
    assert home.depth("q") == 0


def test_bytes_that_are_no_text_move_unchanged(home: Site, peer: Site) -> None:
    """By a put, back without puts, and over a link."""
    raw = bytes(range(240, 256))
    headers = {raw: 1, "x-death": [{"queue": "work", "reason": "rejected", "count": 1}]}
    login(peer, "carrier").connection.close()
    back = command(peer, home, "--all-queues", target=peer.address.replace("guest:guest", "carrier:carrier"))
    peer.queue("q")
    peer.channel.queue_bind("q", "amq.fanout")

    def send() -> None:
        peer.channel.basic_publish("amq.fanout", raw, b"", pika.BasicProperties(message_id=raw, headers=headers))

    def check(site: Site) -> None:
        [(method, properties, _)] = site.take("q")
        assert (method.routing_key, properties.message_id, properties.headers.get(raw)) == (raw, raw, 1), properties

    send()
    peer.await_depth("q", 1)
    transfer(home, peer)
    home.warren(*back)
    check(peer)
    home.upstream(peer.uri, move=True)
    home.policy("^q$")
    send()
    check(home)


def test_a_link_keeps_an_expiring_queue_in_use(home: Site, peer: Site) -> None:
    """Its consumer is busy, so an ordinary link would leave the backlog to expire with the source's queue."""
    peer.fill("q", 200, x_expires=600_000)
    home.queue("q", x_expires=600_000)
    home.channel.basic_qos(prefetch_count=1)
    home.channel.basic_consume("q", lambda *_: None)
    home.upstream(peer.uri, move=True, prefetch_count=5)
    home.policy("^q$")
    home.await_depth("q", 199)
    assert peer.channel.queue_declare("q", passive=True).method.consumer_count == 1


def test_an_auto_delete_queue_outlasts_a_full_target(home: Site, peer: Site) -> None:
    home.policy("^spool$", max_length=4, overflow="reject-publish")
    peer.channel.queue_declare("spool", durable=True, auto_delete=True)
    peer.publish("spool", range(10))
    until(lambda: peer.api("GET", f"queues/{peer.v}/spool").get("messages") == 10)
    assert "rejects messages" in transfer(home, peer, "--once", status=75)
    peer.await_depth("spool", 6)
    home.api("DELETE", f"policies/{home.v}/p")
    transfer(home, peer)
    assert home.api("GET", f"queues/{home.v}/spool")["auto_delete"] and peer.depth("spool") == 0
    home.expect("spool", range(10))


def test_a_queue_that_is_deleted_is_named(home: Site, peer: Site) -> None:
    home.policy("^q$", max_length=4, overflow="reject-publish")
    peer.fill("q", 10)
    words = home.node["warren"] + command(home, peer, "--all-queues", "--progress", "none", "--attempts", "200")
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as run:
        until(lambda: home.request("GET", f"queues/{home.v}/q")[1].get("messages") == 4)
        peer.channel.queue_delete("q")
        said = run.communicate()[1]
    assert run.returncode == 0 and "was deleted; it had 6 unmoved messages" in said, said


def test_a_queue_that_is_declared_again_is_named(home: Site, peer: Site) -> None:
    home.policy("^q$", max_length=4, overflow="reject-publish")
    peer.fill("q", 10)
    until(lambda: peer.api("GET", f"queues/{peer.v}/q").get("message_stats", {}).get("publish") == 10)
    words = home.node["warren"] + command(home, peer, "--all-queues", "--progress", "json", "--attempts", "200")
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as run:
        # What the command has taken outlives the queue, so the queue gets more.
        run.stdout.readline()
        peer.publish("q", range(10, 30))
        until(lambda: json.loads(run.stdout.readline())["remaining"] == 26)
        freeze(run.pid)
        try:
            peer.channel.queue_delete("q")
            peer.queue("q")
        finally:
            run.send_signal(signal.SIGCONT)
        home.api("DELETE", f"policies/{home.v}/p")
        said = run.communicate()[1]
    assert run.returncode == 0 and ("was deleted" in said or "warren" not in peer.node), said


def test_a_target_without_puts_gets_all_that_it_can_keep(home: Site, peer: Site) -> None:
    """The way back. A Warren stands for RabbitMQ through a user who is no administrator."""
    login(peer, "mover").connection.close()
    home.queue("q", x_dead_letter_exchange="amq.direct")
    home.channel.queue_bind("q", "amq.topic", "job.#")
    till = login(home, "returner")
    for number, user in enumerate([None, None, "returner", None]):
        till.basic_publish("amq.topic", "job.a", b"", varied(number, user_id=user))
    target = peer.address.replace("guest:guest", "mover:mover")
    back = command(peer, home, "--all-queues", "--attempts", "1", "--target-api", peer.url, target=target)
    assert "impersonator" in home.warren(*back, status=69)
    kept = [(moved["message_id"], moved["key"], moved["headers"].get("CC")) for moved in take_all(peer, "q")]
    assert kept == [("0", "job.a", None), ("1", "job.a", ["elsewhere"])], kept
    home.warren(*back, "--allow-changed-messages")
    assert [(moved["message_id"], moved["user_id"]) for moved in take_all(peer, "q")] == [("2", None), ("3", None)]
    assert not [item for item in peer.api("GET", f"exchanges/{peer.v}") if item["name"].startswith("warren")]


@contextmanager
def planned(home: Site, peer: Site) -> Iterator[list[str]]:
    with tempfile.TemporaryDirectory() as directory:
        plan = {name: {"api": site.url, "amqp": site.address} for name, site in [("source", peer), ("target", home)]}
        path = Path(directory, "plan.json")
        path.write_text(json.dumps(plan | {"retained_topics": {peer.vhost: ["plant/mode"]}}))
        # The two clusters were given different names, and the target is to keep its own.
        yield ["migrate", "cutover", str(path), "--on-conflict", "skip", "--wait", "60", *pace(peer)]


@alone
def test_what_a_link_cannot_move_is_named(home: Site, peer: Site) -> None:
    peer.queue("q", x_queue_type="quorum")
    peer.channel.basic_publish("", "q", bytes(home.node["max_message_size"] + 1))
    peer.publish("q", range(5))
    peer.await_depth("q", 6)
    with planned(home, peer) as cutover:
        assert "larger ones stay in the source" in home.warren(*cutover, "--until", "federation")
        home.expect("q", range(5))
        peer.channel.connection.close()
        assert 'queue "q"' in home.warren(*cutover, "--attempts", "1", status=75)
        said = home.warren(*cutover, "--attempts", "1", "--accept", "drain", "--accept", "verify")
    assert "has 1 messages in the source" in said.partition("Remaining in the source:")[2], said
    peer.use(peer.node)
    peer.await_depth("q", 1)


@alone
def test_links_spare_the_source(home: Site, peer: Site) -> None:
    peer.queue("cart", x_expires=5000)
    peer.channel.basic_consume("cart", lambda *_: None)
    peer.channel.queue_declare("frames", durable=True, auto_delete=True)
    old = peer.channel.basic_consume("frames", lambda *_: None)
    peer.api("PUT", f"vhost-limits/{peer.v}/max-connections", {"value": 1 + len(home.nodes)})
    until(lambda: peer.api("GET", f"vhosts/{peer.v}/connections"))
    with planned(home, peer) as cutover:
        assert "and the cutover needs" in home.warren(*cutover, "--until", "federation", status=75)
        assert not home.parameters("federation-upstream")
        for site in [peer, home]:
            site.api("DELETE", f"vhost-limits/{site.v}/max-connections")
        home.warren(*cutover, "--until", "federation")
        # Nothing renews `clock`: once it has expired, so would `cart` have.
        home.queue("cart", x_expires=5000)
        home.channel.queue_declare("clock", exclusive=True, arguments={"x-expires": 5500})
        home.channel.basic_qos(prefetch_count=1)
        home.channel.basic_consume("frames", lambda *_: None)
        until(lambda: peer.channel.queue_declare("frames", passive=True).method.consumer_count == 2)
        peer.channel.basic_cancel(old)
        peer.publish("frames", range(3000))
        home.await_depth("frames", 2999)
        until(lambda: home.request("GET", f"queues/{home.v}/clock")[0] == 404)
        assert home.depth("cart") == 0
        home.api("DELETE", "parameters/federation-upstream/%2F/warren-cutover")


@alone
def test_a_backlog_that_goes_before_the_drain_is_named(home: Site, peer: Site) -> None:
    for name in ["spool", "idle"]:
        peer.channel.queue_declare(name, durable=True, auto_delete=True)
    peer.fill("linked", 3)
    peer.publish("spool", range(10))
    peer.await_depth("spool", 10)
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "federation")
        home.expect("linked", range(3))
        until(lambda: sum(link["forwarded"] for link in home.links(3)) == 3)
        # A client's messages make up for none.
        home.publish("spool", range(20))
        for name in ["spool", "idle", "linked"]:
            peer.channel.queue_delete(name)
        peer.channel.connection.close()
        said = home.warren(*cutover)
    [notice] = [line for line in said.splitlines() if "was deleted" in line]
    assert '"spool"' in notice and "it had 10 unmoved messages" in notice, said


@alone
def test_a_purge_during_the_drain_shows_in_the_counts(home: Site, peer: Site) -> None:
    peer.fill("q", 10, x_dead_letter_exchange="amq.direct")
    peer.channel.connection.close()
    limit = {"pattern": "^q$", "definition": {"max-length": 4, "overflow": "reject-publish"}}
    home.api("PUT", f"operator-policies/{home.v}/full", limit)
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--attempts", "1", status=75)
        peer.api("DELETE", f"queues/{peer.v}/q/contents")
        said = home.warren(*cutover)
    assert "the source had 10, the target received 4" in said and "removed 6 in the source by its clients or rules" in said, said


@alone
def test_an_undo_that_leaves_messages_fails(home: Site, peer: Site) -> None:
    peer.fill("log", 2, x_queue_type="stream")
    with planned(home, peer) as cutover:
        undo = [*cutover, "--undo", "federation"]
        home.warren(*cutover, "--until", "federation")
        private = home.channel.queue_declare("", exclusive=True).method.queue
        said = home.warren(*undo, status=69)
        assert private in said and '"log"' not in said and "undone" not in said, said
        home.channel.queue_delete(private)
        home.channel.confirm_delivery()
        home.publish("log")
        assert "has 1 messages that only the target has" in home.warren(*undo, status=69)
        assert "federation: undone" in home.warren(*undo, "--accept", "federation")


@alone
def test_an_undo_names_a_queue_whose_arguments_changed(home: Site, peer: Site) -> None:
    peer.queue("tuned", x_max_length=5)
    peer.queue("lazy", x_queue_mode="lazy")
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "federation")
        home.api("PATCH", f"queues/{home.v}/tuned/arguments", {"x-max-length": 9})
        home.channel.confirm_delivery()
        home.publish("tuned")
        said = home.warren(*cutover, "--undo", "federation")
        assert 'but keeps {"x-max-length":5} in the source' in said and said.count("but keeps") == 1, said
        assert peer.depth("tuned") == 1


@alone
def test_a_stream_that_is_declared_again_is_copied_from_its_start(home: Site, peer: Site) -> None:
    peer.channel.confirm_delivery()
    with planned(home, peer) as cutover:
        # The second is shorter than the first, and the third longer than the second.
        for count in [4, 2, 3]:
            peer.queue("log", x_queue_type="stream")
            peer.publish("log", range(count))
            said = home.warren(*cutover, "--until", "federation")
            assert f"copied {count} messages" in said and ("declared again" in said) == (count != 4), said
            peer.channel.queue_delete("log")
        peer.channel.connection.close()
        assert "/log has disappeared" in home.warren(*cutover, status=75)
        home.warren(*cutover, "--accept", "drain")


def test_the_last_batch_of_a_quorum_queue_moves_once(home: Site, peer: Site) -> None:
    """Each queue is a chance for the command to close its channel on acknowledgements that are not applied yet."""
    if "warren" in peer.node:
        pytest.skip("a Warren's messages are not fetched over AMQP")
    names = [f"q{number}" for number in range(8)]
    for name in names:
        peer.fill(name, 1200, x_queue_type="quorum")
    transfer(home, peer, "--max-active", "1")
    assert [home.depth(name) for name in names] == [1200] * len(names)


def test_statistics_that_lag_do_not_let_a_move_evict_messages(home: Site, peer: Site) -> None:
    """The way back. The target's API shows its queue as it was before the latest publishes."""
    login(peer, "filler").connection.close()
    for site in [home, peer]:
        site.fill("q", 8, x_max_length_bytes=10)

    def request(method: str, path: str, body: Any = None) -> tuple[int, Any]:
        status, reply = peer.request(method, path, body)
        return status, reply | {"messages_ready": 0, "message_bytes_ready": 0} if path.endswith("/q") else reply

    lagging = copy.copy(peer)
    lagging.request = request
    with proxy(lagging, lambda *_: True) as address:
        target = peer.address.replace("guest:guest", "filler:filler")
        back = command(peer, home, "--all-queues", "--once", "--target-api", f"http://{address}", target=target)
        assert "do not count its latest messages" in home.warren(*back, status=75)
    assert (home.depth("q"), peer.depth("q")) == (8, 8)
