"""The cutover of a realistic broker under load, killed midway and compared field by field."""

import asyncio
import queue
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import paho.mqtt.client as paho
import pika
import rstream
from harness.wait import until
from mqtt import paho_thread
from scenario import HOST

from .cutover import running
from .moves import fields, login, planned, take_all, varied
from .site import TIMEOUT, Site, alone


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
        paho_thread.disconnect(client)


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
        # An auto-delete twin would go when it is read, and the cutover could not tell what became of its backlog.
        for declared, its_flags in [(name, flags), (f"{name} twin", {})]:
            self.channel.queue_declare(declared, durable=True, arguments=arguments, **its_flags)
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
