"""A publisher and a consumer of one quorum queue, which keep its backlog as it is and outlast their nodes."""

import itertools
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress

import pika
from pika.adapters.blocking_connection import BlockingChannel
from pika.adapters.utils.connection_workflow import AMQPConnectorException
from scenario import HOST, QUORUM

PERSISTENT = pika.BasicProperties(delivery_mode=2)
PREFETCH = 4
RETRY_DELAY = 0.05


class Traffic:
    """Its clients start at the first of `ports`, and go to the next after any failure."""

    def __init__(self, queue: str, ports: list[int], size: int) -> None:
        self.queue = queue
        self.ports = ports
        self.size = size
        self.confirmed = 0
        self.consumed = 0
        # Seconds from the first attempt to publish a message until its confirm, over all reconnections.
        self.longest_wait = 0.0
        self.stopping = threading.Event()
        self._first_attempt: float | None = None
        self._threads: list[threading.Thread] = []

    def fill(self, count: int) -> None:
        def work(channel: BlockingChannel) -> None:
            channel.queue_declare(self.queue, durable=True, arguments=QUORUM)
            while self.confirmed < count:
                self._publish(channel)

        self._spawn(work)

    def start(self, per_second: float) -> None:
        backlog = self.confirmed
        began = time.monotonic()
        self.longest_wait = 0.0

        def publish(channel: BlockingChannel) -> None:
            # After a stall it hurries until it is on schedule again. A message that has failed is sent before it ends.
            while self._first_attempt or not self.stopping.wait(began + (self.confirmed - backlog) / per_second - time.monotonic()):
                self._publish(channel)

        def consume(channel: BlockingChannel) -> None:
            channel.basic_qos(prefetch_count=PREFETCH)
            for method, _, _ in channel.consume(self.queue, inactivity_timeout=RETRY_DELAY):
                while self.confirmed - self.consumed <= backlog and not self.stopping.is_set():
                    channel.connection.sleep(RETRY_DELAY)
                if self.stopping.is_set():
                    return
                if method:
                    self.consumed += 1
                    channel.basic_ack(method.delivery_tag)
            raise pika.exceptions.ConsumerCancelled

        self._spawn(publish)
        self._spawn(consume)

    def is_idle(self) -> bool:
        return not any(thread.is_alive() for thread in self._threads)

    def is_accounted_for(self) -> bool:
        """A repeated publish or a lost acknowledgement leaves more in the queue, but nothing may leave less."""
        with pika.BlockingConnection(pika.ConnectionParameters(HOST, self.ports[0])) as connection:
            ready: int = connection.channel().queue_declare(self.queue, passive=True).method.message_count
        return ready >= self.confirmed - self.consumed

    def _publish(self, channel: BlockingChannel) -> None:
        # Random, so that no broker gains by compression.
        body = os.urandom(self.size)
        self._first_attempt = self._first_attempt or time.monotonic()
        channel.basic_publish("", self.queue, body, PERSISTENT, mandatory=True)
        self.longest_wait = max(self.longest_wait, time.monotonic() - self._first_attempt)
        self._first_attempt = None
        self.confirmed += 1

    def _spawn(self, work: Callable[[BlockingChannel], None]) -> None:
        def retry() -> None:
            for port in itertools.cycle(self.ports):
                parameters = pika.ConnectionParameters(HOST, port, heartbeat=0)
                with suppress(pika.exceptions.AMQPError, AMQPConnectorException, OSError), pika.BlockingConnection(parameters) as connection:
                    channel = connection.channel()
                    channel.confirm_delivery()
                    work(channel)
                    return
                time.sleep(RETRY_DELAY)

        self._threads.append(threading.Thread(target=retry, daemon=True))
        self._threads[-1].start()
