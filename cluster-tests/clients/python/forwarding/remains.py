"""A cutover carries or names what is not in ordinary queues. The peer, which may be a RabbitMQ, is the source."""

import copy
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from harness.wait import until

from .moves import planned, transfer
from .shop import mqtt, reject_all
from .site import TIMEOUT, Site, alone
from .transfer import proxy

TOPICS = ["updated", "cleared", "moved", "withdrawn", "both", "new"]


class Cutover:
    def __init__(self, home: Site, words: list[str]) -> None:
        self.home = home
        self.words = words
        self.plan = Path(words[2])

    def run(self, *more: str, status: int = 0) -> str:
        """The case's own connections stay in the source."""
        return self.home.warren(*self.words, "--accept", "consumers", "--accept", "publishers", *more, status=status)

    def amend(self, **keys: object) -> None:
        self.plan.write_text(json.dumps(json.loads(self.plan.read_text()) | keys))


@pytest.fixture
def cutover(home: Site, peer: Site) -> Iterator[Cutover]:
    peer.channel.confirm_delivery()
    with planned(home, peer) as words:
        cutover = Cutover(home, words)
        cutover.amend(retained_topics={peer.vhost: TOPICS})
        yield cutover
    home.request("DELETE", "parameters/federation-upstream/%2F/warren-cutover")


def retain(site: Site, values: dict[str, str]) -> None:
    with mqtt(site, "writer") as client:
        for topic, value in values.items():
            client.publish(topic, value, 1, retain=True).wait_for_publish(TIMEOUT)


def retained(site: Site, *filters: str) -> dict[str, str]:
    """A live message follows the retained ones, and so marks their end."""
    with mqtt(site, "reader") as client:
        client.subscribe([(name, 1) for name in ["#", *filters]])
        client.answers.get(timeout=TIMEOUT)
        client.publish("end", b"", 1)
        messages = iter(lambda: client.inbox.get(timeout=TIMEOUT), ("end", b"", False))
        return {topic: payload.decode() for topic, payload, _ in messages}


def declare_log(site: Site, **arguments: int) -> None:
    site.queue("log", x_queue_type="stream", x_stream_max_segment_size_bytes=1000, **arguments)


def append(site: Site, count: int) -> None:
    """Each message fills a segment."""
    for _ in range(count):
        site.channel.basic_publish("", "log", bytes(1000))


def first_offset(site: Site) -> int:
    channel = site.connect()
    with channel.connection:
        channel.basic_qos(prefetch_count=1)
        _, properties, _ = next(channel.consume("log", arguments={"x-stream-offset": "first"}, inactivity_timeout=TIMEOUT))
    return properties.headers["x-stream-offset"]


@alone
def test_messages_in_a_delayed_exchange_of_rabbitmq_hold_up_the_drain(peer: Site, cutover: Cutover) -> None:
    exchange = {"vhost": peer.vhost, "name": "later", "type": "x-delayed-message", "messages_delayed": 7}

    def with_plugin(method: str, path: str, body: Any = None) -> tuple[int, Any]:
        status, reply = peer.request(method, path, body)
        if path == "overview":
            reply["product_name"] = "RabbitMQ"
        return status, [*reply, exchange] if path == "exchanges" else reply

    rabbitmq = copy.copy(peer)
    rabbitmq.request = with_plugin
    with proxy(rabbitmq, lambda *_: True) as address:
        cutover.amend(source={"api": f"http://{address}", "amqp": peer.address})
        cutover.run("--until", "publishers")
        cutover.words[cutover.words.index("--wait") + 1] = "0.1"
        assert "has 7 delayed messages in the source" in cutover.run(status=75)
        exchange["messages_delayed"] = 0
        assert "delayed messages" not in cutover.run("--until", "verify")


def test_pending_dead_letters_hold_up_a_transfer(home: Site, peer: Site) -> None:
    safely = {"x_dead_letter_strategy": "at-least-once", "x_overflow": "reject-publish"}
    peer.queue("q", x_queue_type="quorum", x_message_ttl=1, x_dead_letter_exchange="amq.direct", **safely)
    peer.publish("q", range(10))
    until(lambda: peer.api("GET", f"queues/{peer.v}/q").get("messages_dlx") == 10)
    said = transfer(home, peer, "--attempts", "1", status=69)
    assert "dead letters that wait" in said and "left behind 10" in said, said


def test_a_moved_message_joins_the_end_and_only_amqp_hides_its_bcc_keys(home: Site, peer: Site) -> None:
    for site in [home, peer]:
        site.channel.confirm_delivery()
        site.queue("q", x_dead_letter_exchange="amq.direct")
        for name, key in [("open", "q"), ("hidden", "secret")]:
            site.queue(name)
            site.channel.queue_bind(name, "amq.direct", key)
    peer.publish("q", range(1), headers={"BCC": ["secret"]})
    home.publish("q", range(1, 2), headers={"BCC": ["secret"]})
    transfer(home, peer)
    home.publish("q", range(2, 3), headers={"BCC": ["secret"]})

    reject_all(home, "q", 3)
    for name, expected in [("open", [1, 0, 2]), ("hidden", [1, 0, 2] if "warren" in peer.node else [1, 2])]:
        assert [int(body) for _, _, body in home.take(name, len(expected))] == expected


@alone
def test_a_copied_retained_message_follows_the_side_that_changes_it(home: Site, peer: Site, cutover: Cutover) -> None:
    retain(peer, dict.fromkeys(TOPICS[:5], "old"))
    assert "Copies: 5 retained messages" in cutover.run("--until", "drain")
    cutover.run("--undo", "drain")
    retain(peer, {"updated": "source", "cleared": "", "both": "source", "new": "source"})
    retain(home, {"moved": "target", "withdrawn": "", "both": "target"})
    assert 'changed in both clusters, and the target keeps its own: "both"\n' in cutover.run(status=75)
    assert retained(home) == {"updated": "source", "moved": "target", "both": "target", "new": "source"}

    retain(peer, {"both": "target"})
    assert "Copies: 3 retained messages, and 2 more" in cutover.run()


@alone
def test_an_undo_names_the_retained_messages_of_clients(home: Site, peer: Site, cutover: Cutover) -> None:
    retain(peer, dict.fromkeys(["updated", "moved", "withdrawn"], "old"))
    cutover.run("--until", "drain")
    retain(peer, {"updated": "source"})
    retain(home, {"moved": "target", "withdrawn": "", "$app/new": "target"})
    for _ in range(2):
        assert 'only in the target: "$app/new", "moved", "withdrawn"\n' in cutover.run("--undo", "federation", status=69)
    cutover.run("--undo", "federation", "--accept", "federation")

    retain(peer, {"moved": "back"})
    cutover.run("--until", "drain")
    assert retained(home) == {"updated": "source", "moved": "back", "withdrawn": "old"}


@alone
def test_retained_dollar_topics_are_copied(home: Site, peer: Site, cutover: Cutover) -> None:
    values = dict.fromkeys(["$app", "$things/7/shadow", "$SYS/broker/connection/b/state", "us$"], "1")
    if "warren" not in peer.node:
        cutover.amend(retained_topics={peer.vhost: list(values)})
    retain(peer, values)
    cutover.run("--until", "drain")
    assert retained(home, "$app", "$things/#", "$SYS/#") == values


@alone
def test_a_stream_is_not_copied_into_a_shorter_retention(home: Site, peer: Site, cutover: Cutover) -> None:
    declare_log(peer)
    append(peer, 10)
    home.policy("^log$", max_length_bytes=2000)
    assert "its max-length-bytes is 2000" in cutover.run(status=75)
    assert home.depth("log") == 0
    assert "copied 10 messages" in cutover.run("--until", "drain", "--accept", "definitions")
    assert "Copies: 10 messages of streams" in cutover.run()


@alone
def test_a_copy_that_a_passing_limit_has_trimmed_is_named(home: Site, peer: Site, cutover: Cutover) -> None:
    declare_log(peer)
    for _ in range(3):
        append(peer, 3)
        cutover.run("--until", "federation")
    home.policy("^log$", max_length_bytes=1000)
    until(lambda: first_offset(home))
    home.api("DELETE", f"policies/{home.v}/p")
    assert "an earlier limit of the target has removed" in cutover.run(status=75)

    home.channel.queue_delete("log")
    assert "copied 9 messages" in cutover.run()


@alone
def test_retention_that_overtakes_an_empty_copy_is_named(peer: Site, cutover: Cutover) -> None:
    declare_log(peer, x_max_length_bytes=3000)
    cutover.run("--until", "federation")
    append(peer, 10)
    until(lambda: first_offset(peer))
    assert "retention overtook the copy by up to" in cutover.run(status=75)


@alone
def test_a_deleted_copy_that_had_more_than_its_source_is_named(home: Site, peer: Site, cutover: Cutover) -> None:
    declare_log(peer)
    append(peer, 10)
    cutover.run("--until", "federation")
    home.channel.queue_delete("log")
    peer.policy("^log$", max_length_bytes=3000)
    until(lambda: first_offset(peer))
    assert "its copy was deleted with up to" in cutover.run(status=75)


@alone
def test_the_copy_of_a_rehearsal_does_not_pass_for_the_stream(home: Site, peer: Site, cutover: Cutover) -> None:
    declare_log(peer)
    append(peer, 3)
    cutover.run("--until", "federation")
    Path(f"{cutover.plan}.state").unlink()
    peer.channel.queue_delete("log")
    declare_log(peer)
    peer.publish("log", range(5))
    assert "another cutover had copied 3 messages" in cutover.run(status=75)

    home.channel.queue_delete("log")
    assert "copied 5 messages" in cutover.run()
