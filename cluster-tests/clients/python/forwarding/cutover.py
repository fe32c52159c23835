"""The cut-over of docs/guides/migration.md from the peer, which may be a RabbitMQ, while clients publish and consume."""

import json
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pika
from harness.wait import until

from .site import Site, alone
from .transfer import pace

MANUAL = Path(__file__).parents[4] / "docs/guides/migration.md"


class Application:
    def __init__(self) -> None:
        self.confirmed = 0
        self.received: set[int] = set()

    def publish(self, site: Site, stop: threading.Event) -> None:
        channel = site.connect()
        channel.confirm_delivery()
        while not stop.wait(0.005):
            channel.basic_publish("orders", "", str(self.confirmed), pika.BasicProperties(delivery_mode=2))
            self.confirmed += 1
        channel.connection.close()

    def consume(self, site: Site, stop: threading.Event) -> None:
        channel = site.connect()
        for method, _, body in channel.consume("live", inactivity_timeout=0.1):
            if method:
                self.received.add(int(body))
                channel.basic_ack(method.delivery_tag)
            if stop.is_set():
                break
        channel.connection.close()

    def await_traffic(self) -> None:
        later = self.confirmed + 20
        until(lambda: later in self.received)


@contextmanager
def running(client: Callable[[Site, threading.Event], None], site: Site) -> Iterator[None]:
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(client, site, stop)
        try:
            yield
        finally:
            stop.set()
        outcome.result()


@contextmanager
def planned(home: Site, peer: Site) -> Iterator[Callable[..., str]]:
    """A function that runs the manual's command with the given options."""
    with tempfile.TemporaryDirectory() as directory:
        plan, sites = Path(directory, "plan.json"), {"source": peer, "target": home}
        plan.write_text(json.dumps({name: {"api": site.url, "amqp": site.address} for name, site in sites.items()}))

        def cutover(options: str = "", status: int = 0) -> str:
            line = f"warren migrate cutover plan.json {options}".strip()
            assert f" {line}\n" in MANUAL.read_text(), line
            words = line.replace("plan.json", str(plan)).split()[1:]
            # The case's virtual host exists on both sides already, and only RabbitMQ stores a default queue type in it.
            more = ["--on-conflict", "skip", "--wait", "0.1" if status else "60"]
            return home.warren(*words, *pace(peer), *more, status=status)

        yield cutover


def declare(peer: Site) -> None:
    peer.channel.exchange_declare("orders", "fanout", durable=True)
    peer.queue("live", x_queue_type="quorum")
    peer.queue("backlog")
    for queue in ["live", "backlog"]:
        peer.channel.queue_bind(queue, "orders")
    peer.policy("^live$", max_length=1_000_000)
    peer.shovel(src_exchange="amq.fanout", dest_exchange="amq.direct")
    peer.channel.connection.close()


@alone
def test_no_confirmed_message_is_lost(home: Site, peer: Site) -> None:
    declare(peer)
    application = Application()
    with planned(home, peer) as cutover:
        with running(application.publish, peer):
            with running(application.consume, peer):
                application.await_traffic()
                cutover("--until federation --two-way")
                assert 'queue "live"' in cutover("--until consumers", status=75)
            assert not home.parameters("shovel")
            assert home.api("GET", f"queues/{home.v}/live")["effective_policy_definition"]["max-length"] == 1_000_000
            peer.api("DELETE", f"parameters/shovel/{peer.v}/s")
            with running(application.consume, home):
                cutover("--until consumers")
                application.await_traffic()
                assert "has the connection" in cutover("--status")
        with running(application.consume, home):
            with running(application.publish, home):
                assert "the target received" in cutover()
            until(lambda: application.received == set(range(application.confirmed)))
        assert home.depth("backlog") == application.confirmed
        assert [policy["name"] for policy in home.api("GET", f"policies/{home.v}")] == ["p"]
        assert not home.parameters("federation-upstream")
        home.shovel_status(state="running")

        cutover("--undo consumers")
        assert "s" in peer.parameters("shovel") and not home.parameters("shovel")
        cutover("--undo definitions")
        peer.use(peer.node)
        back = peer.take("backlog", application.confirmed)
        assert sorted(int(body) for _, _, body in back) == list(range(application.confirmed))
        # A removed shovel's source queue is drained and deleted in the background.
        until(lambda: not home.api("GET", f"queues/{home.v}"))
