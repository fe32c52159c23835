"""A move changes no message and harms no source. The peer, which may be a RabbitMQ, is the source."""

import asyncio
import json
import queue
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import paho.mqtt.client as paho
import pika
import rstream
from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import ChannelClosedByBroker
from scenario import HOST

from .cutover import running
from .site import TIMEOUT, Site, alone, until
from .transfer import command, pace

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


def test_only_an_administrator_may_put(home: Site, _: Site) -> None:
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


@alone
def test_a_stream_is_copied_again_after_the_drain(home: Site, peer: Site) -> None:
    peer.queue("log", x_queue_type="stream")
    peer.channel.connection.close()
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "drain")
        peer.use(peer.node)
        peer.channel.confirm_delivery()
        peer.publish("log")
        peer.channel.connection.close()
        assert "copied 1 messages" in home.warren(*cutover)
    assert read_log(home, 1)[0]["body"] == b"0"


def test_an_auto_delete_queue_outlasts_a_full_target(home: Site, peer: Site) -> None:
    home.policy("^spool$", max_length=4, overflow="reject-publish")
    peer.channel.queue_declare("spool", durable=True, auto_delete=True)
    peer.publish("spool", range(10))
    until(lambda: peer.api("GET", f"queues/{peer.v}/spool").get("messages") == 10)
    assert "rejects messages" in transfer(home, peer, "--once", status=75)
    peer.await_depth("spool", 6)
    home.api("DELETE", f"policies/{home.v}/p")
    transfer(home, peer)
    home.expect("spool", range(10))
    assert home.api("GET", f"queues/{home.v}/spool")["auto_delete"] and peer.depth("spool") == 0


def test_a_queue_that_disappears_was_not_drained(home: Site, peer: Site) -> None:
    home.policy("^q$", max_length=4, overflow="reject-publish")
    peer.fill("q", 10)
    words = home.node["warren"] + command(home, peer, "--all-queues", "--progress", "none", "--attempts", "200")
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as run:
        until(lambda: home.request("GET", f"queues/{home.v}/q")[1].get("messages") == 4)
        peer.channel.queue_delete("q")
        said = run.communicate()[1]
    assert run.returncode == 69 and "disappeared with 6 messages" in said, said


def test_a_target_without_puts_gets_all_that_it_can_keep(home: Site, peer: Site) -> None:
    """The way back. A Warren stands for RabbitMQ through a user who is no administrator."""
    login(peer, "mover").connection.close()
    home.queue("q", x_dead_letter_exchange="amq.direct")
    home.channel.queue_bind("q", "amq.topic", "job.#")
    till = login(home, "returner")
    for number, user in enumerate([None, None, "returner", None]):
        till.basic_publish("amq.topic", "job.a", b"", varied(number, user_id=user))
    target = peer.address.replace("guest:guest", "mover:mover")
    back = command(peer, home, "--all-queues", "--attempts", "1", target=target)
    assert "impersonator" in home.warren(*back, status=69)
    kept = [(moved["message_id"], moved["key"], moved["headers"].get("CC")) for moved in take_all(peer, "q")]
    assert kept == [("0", "job.a", None), ("1", "job.a", ["elsewhere"]), ("3", "job.a", None)], kept
    home.warren(*back, "--allow-changed-messages")
    assert [(moved["message_id"], moved["user_id"]) for moved in take_all(peer, "q")] == [("2", None)]
    assert not [item for item in peer.api("GET", f"exchanges/{peer.v}") if item["name"].startswith("warren")]


@contextmanager
def mqtt(site: Site, name: str, clean: bool = True) -> Iterator[paho.Client]:
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, name, clean_session=clean)
    client.inbox, client.answers = queue.Queue(), queue.Queue()
    client.on_connect = client.on_subscribe = lambda *_: client.answers.put(True)
    client.on_message = lambda _, __, message: client.inbox.put((message.topic, message.payload, message.retain))
    client.username_pw_set(f"{site.vhost}:guest", "guest")
    client.connect(HOST, site.node["mqtt"])
    client.loop_start()
    client.answers.get(timeout=TIMEOUT)
    try:
        yield client
    finally:
        client.disconnect()
        client.loop_stop()


def stored_offset(site: Site, store: int | None = None) -> int:
    async def run() -> int:
        node = {"host": HOST, "port": site.node["stream"], "vhost": site.vhost}
        async with rstream.Consumer(**node, username="guest", password="guest") as consumer:
            if store is not None:
                await consumer.store_offset("log", "reader", store)
            while True:
                try:
                    if (found := await consumer.query_offset("log", "reader")) == store or store is None:
                        return found
                except rstream.OffsetNotFound:
                    assert store is not None

    return asyncio.run(asyncio.wait_for(run(), TIMEOUT))


def read_log(site: Site, count: int) -> dict[int, dict]:
    """The stream's messages by offset."""
    channel = site.connect()
    channel.basic_qos(prefetch_count=1000)
    deliveries = channel.consume("log", arguments={"x-stream-offset": "first"}, inactivity_timeout=TIMEOUT)
    messages = [fields(next(deliveries)) for _ in range(count)]
    channel.connection.close()
    return {message["headers"].pop("x-stream-offset"): message for message in messages}


class Shop:
    """A broker's queues and clients. Each queue has a twin, which shows how the source delivers its messages."""

    QUEUES = ("bulk", "ranked", "spool", "refunds", "delay", "live")

    def __init__(self, site: Site) -> None:
        self.site, self.confirmed, self.consumed, self.logged = site, 0, [], 0
        self.channel = channel = site.connect()
        channel.confirm_delivery()
        for name in ["orders", "jobs", "retries"]:
            channel.exchange_declare(name, "topic", durable=True)
        self.declare("bulk", {"x-queue-type": "quorum"})
        self.declare("ranked", {"x-max-priority": 4})
        self.declare("spool", auto_delete=True)
        self.declare("refunds", {"x-expires": 600_000})
        self.declare("live", {"x-queue-type": "quorum"})
        self.declare("delay", {"x-message-ttl": 3_600_000, "x-dead-letter-exchange": "jobs"}, exchange="retries")
        site.queue("work", x_dead_letter_exchange="retries")
        channel.queue_bind("work", "jobs", "delay.#")
        site.queue("log", x_queue_type="stream")
        site.queue("elsewhere")

    def declare(self, name: str, arguments: dict | None = None, exchange: str = "orders", **flags: bool) -> None:
        for declared in [name, f"{name} twin"]:
            self.channel.queue_declare(declared, durable=True, arguments=arguments, **flags)
            self.channel.queue_bind(declared, exchange, f"{name}.#")

    def fill(self) -> None:
        till = login(self.site, "till")
        for name, count in [("bulk", 300), ("ranked", 20), ("spool", 20)]:
            for number in range(count):
                self.channel.basic_publish("orders", f"{name}.{number}", bytes(number * 20), varied(number))
        for number in range(10):
            till.basic_publish("orders", "refunds.till", b"9.90", varied(number, user_id="till"))
            self.channel.basic_publish("jobs", f"delay.{number}", b"again", varied(number))
        till.connection.close()
        reject_all(self.site, "work", 10)
        self.site.await_depth("delay twin", 10)

    def log(self, count: int) -> None:
        for _ in range(count):
            properties = pika.BasicProperties(delivery_mode=2, headers={"n": self.logged})
            self.channel.basic_publish("", "log", str(self.logged), properties)
            self.logged += 1

    def publish(self, site: Site, stop: threading.Event) -> None:
        channel = site.connect()
        channel.confirm_delivery()
        while not stop.wait(0.01):
            channel.basic_publish("orders", "live.now", b"", varied(self.confirmed))
            self.confirmed += 1
        channel.connection.close()

    def consume(self, site: Site, stop: threading.Event) -> None:
        channel = site.connect()
        for delivery in channel.consume("live", inactivity_timeout=0.1):
            if delivery[0]:
                self.consumed.append(fields(delivery))
                channel.basic_ack(delivery[0].delivery_tag)
            if stop.is_set():
                break
        channel.connection.close()


def reject_all(site: Site, name: str, count: int) -> list[dict]:
    site.await_depth(name, count)
    deliveries = [site.channel.basic_get(name) for _ in range(count)]
    site.channel.basic_nack(deliveries[-1][0].delivery_tag, multiple=True, requeue=False)
    return [fields(delivery) for delivery in deliveries]


def assert_same(name: str, moved: list[dict], original: list[dict]) -> None:
    """A killed command may have moved some twice."""
    by_id = {message["message_id"]: message for message in original}
    for message in moved:
        assert message == by_id[message["message_id"]], (name, message, by_id[message["message_id"]])
    assert {message["message_id"] for message in moved} == set(by_id) and by_id, name


@contextmanager
def planned(home: Site, peer: Site) -> Iterator[list[str]]:
    with tempfile.TemporaryDirectory() as directory:
        plan = {name: {"api": site.url, "amqp": site.address} for name, site in [("source", peer), ("target", home)]}
        path = Path(directory, "plan.json")
        path.write_text(json.dumps(plan | {"retained_topics": {peer.vhost: ["plant/mode"]}}))
        yield ["migrate", "cutover", str(path), "--on-conflict", "skip", "--wait", "60", *pace(peer)]


@alone
def test_every_field_survives_a_cutover_that_is_killed(home: Site, peer: Site) -> None:
    shop = Shop(peer)
    shop.fill()
    shop.log(10)
    # In RabbitMQ this takes up an offset, so that those of the copy differ.
    stored_offset(peer, 3)
    shop.log(10)
    with mqtt(peer, "valve", clean=False) as client:
        client.subscribe("plant/#", 1)
        client.answers.get(timeout=TIMEOUT)
    with mqtt(peer, "panel") as client:
        client.publish("plant/7/command", b"close", 1).wait_for_publish(TIMEOUT)
        client.publish("plant/mode", b"night", 1, retain=True).wait_for_publish(TIMEOUT)

    with planned(home, peer) as cutover:
        with running(shop.publish, peer):
            warnings = home.warren(*cutover, "--until", "federation")
            assert any("auto-delete" in line and '"spool"' in line for line in warnings.splitlines()), warnings
            with running(shop.consume, home):
                until(lambda: len(shop.consumed) > 50)
            connections = until(lambda: peer.api("GET", f"vhosts/{peer.v}/connections"))
            assert len(connections) <= 4 + len(home.nodes), connections
        shop.log(10)
        log = read_log(peer, 30)
        stored_offset(peer, list(log)[24])
        twins = {name: take_all(peer, f"{name} twin") for name in shop.QUEUES}
        for channel in [shop.channel, peer.channel]:
            channel.connection.close()

        limit = {"pattern": "^bulk$", "definition": {"max-length": 100, "overflow": "reject-publish"}}
        home.api("PUT", f"operator-policies/{home.v}/full", limit)
        home.channel.queue_delete("refunds")
        with subprocess.Popen(home.node["warren"] + cutover, stdout=subprocess.DEVNULL) as killed:
            try:
                until(lambda: home.depth("bulk") >= 100)
            finally:
                killed.kill()
        home.api("DELETE", f"operator-policies/{home.v}/full")
        said = home.warren(*cutover)
    assert "Nothing remains" in said if "warren" in peer.node else "does not list retained" in said, said

    moved = {name: take_all(home, name) for name in shop.QUEUES if name != "delay"}
    moved["live"] += shop.consumed
    moved["delay"] = reject_all(home, "delay", until(lambda: home.depth("delay")))
    for name in shop.QUEUES:
        assert_same(name, moved[name], twins[name])
    assert len(twins["live"]) == shop.confirmed and home.depth("elsewhere") == 0
    priorities = [message["priority"] for message in moved["ranked"]]
    assert priorities == sorted(priorities, reverse=True)
    assert len(home.api("GET", f"queues/{home.v}/refunds/bindings")) == 2

    # The ladder goes on where it was.
    reject_all(home, "work", len(moved["delay"]))
    home.await_depth("delay", len(moved["delay"]))
    for message in take_all(home, "delay"):
        deaths = {death["queue"]: death["count"] for death in message["headers"]["x-death"]}
        assert deaths == {"work": 2, "delay": 1} and message["headers"]["x-first-death-queue"] == "work", message

    for (offset, copy), original in zip(read_log(home, 30).items(), log.values(), strict=True):
        assert copy == original and int(copy["body"]) == offset, (offset, copy, original)
    assert (offset := stored_offset(home)) == 24, offset
    until(lambda: home.api("GET", f"queues/{home.v}/log").get("messages") == 30)
    with mqtt(home, "display") as client:
        client.subscribe("plant/#", 1)
        assert client.inbox.get(timeout=TIMEOUT) == ("plant/mode", b"night", True)
    assert home.depth("mqtt-subscription-valveqos1") >= 2
    with mqtt(home, "valve", clean=False) as client:
        waiting = [client.inbox.get(timeout=TIMEOUT)[:2] for _ in range(2)]
        assert waiting == [("plant/7/command", b"close"), ("plant/mode", b"night")], waiting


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
