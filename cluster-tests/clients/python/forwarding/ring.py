"""Three services that feed each other move one at a time, and back in another order. The peer is the source."""

import threading
import time
from collections import Counter
from contextlib import ExitStack

import pika
from harness.wait import until

from .cutover import running
from .moves import planned
from .site import Site

TTL_S = 30
# Messages of one service that are in the ring at a time. Without a bound, they would expire on a machine that is too slow.
WINDOW = 10
QUEUE_TYPES = {"orders": "quorum", "billing": "classic", "shipping": "quorum"}
PERSISTENT = pika.BasicProperties(delivery_mode=2)


class Service:
    """Starts messages, and passes on those of the other services until they have gone round the ring."""

    def __init__(self, name: str, successor: str) -> None:
        self.name = name
        self.successor = successor
        self.is_starting = True
        self.started = 0
        self.finished: Counter[int] = Counter()
        self.slowest_s = 0.0
        self.process = ExitStack()

    def move_to(self, site: Site) -> None:
        self.process.close()
        self.process.enter_context(running(self.run, site))

    def run(self, site: Site, stop: threading.Event) -> None:
        channel = site.connect()
        channel.confirm_delivery()
        channel.basic_qos(prefetch_count=10)
        due = time.monotonic()
        for method, _, body in channel.consume(self.name, inactivity_timeout=0.05):
            if stop.is_set():
                break
            if method:
                assert method.routing_key == f"to.{self.name}"
                origin, number, started_at = body.decode().split()
                if origin == self.name:
                    self.finished[int(number)] += 1
                    self.slowest_s = max(self.slowest_s, time.monotonic() - float(started_at))
                else:
                    channel.basic_publish("ring", f"to.{self.successor}", body, PERSISTENT, mandatory=True)
                channel.basic_ack(method.delivery_tag)

            if self.is_starting and time.monotonic() >= due and self.started - len(self.finished) < WINDOW:
                message = f"{self.name} {self.started} {time.monotonic()}"
                channel.basic_publish("ring", f"to.{self.successor}", message, PERSISTENT, mandatory=True)
                self.started += 1
                due = time.monotonic() + 0.2
        channel.connection.close()

    def await_round(self) -> None:
        """Waits until every message that the service has started so far has come back."""
        started = range(self.started)
        until(lambda: [number for number in started if number not in self.finished], lambda missing: not missing)


def test_no_message_is_lost_or_expires(home: Site, peer: Site) -> None:
    peer.channel.exchange_declare("ring", "topic", durable=True)
    peer.queue("expired")
    for name, kind in QUEUE_TYPES.items():
        peer.queue(name, x_queue_type=kind, x_message_ttl=TTL_S * 1000, x_dead_letter_exchange="", x_dead_letter_routing_key="expired")
        peer.channel.queue_bind(name, "ring", f"to.{name}")
    services = orders, billing, shipping = Service("orders", "billing"), Service("billing", "shipping"), Service("shipping", "orders")
    moves = [(orders, home), (billing, home), (shipping, home), (billing, peer), (orders, peer), (shipping, peer)]

    with planned(home, peer) as cutover, orders.process, billing.process, shipping.process:
        for service in services:
            service.move_to(peer)
        print(home.warren(*cutover, "--until", "federation", "--two-way", "--vhost", peer.vhost))

        for moving, site in moves:
            moving.move_to(site)
            # Each stage lasts long enough for a stranded message to expire.
            time.sleep(TTL_S + 2)
            print(f"moved {moving.name}:", [(service.started, round(service.slowest_s, 1)) for service in services])
            assert (home.depth("expired"), peer.depth("expired")) == (0, 0)
            for service in services:
                service.await_round()
        print(home.warren(*cutover, "--until", "federation"))
        home.warren(*cutover, "--undo", "definitions")

        for service in services:
            service.is_starting = False
        for service in services:
            service.await_round()
            repeated = service.finished.total() - len(service.finished)
            print(f"{service.name}: started {service.started}, repeated {repeated}, slowest round {service.slowest_s:.1f} s")
    assert all(service.started > len(moves) for service in services)
    assert peer.depth("expired") == 0
