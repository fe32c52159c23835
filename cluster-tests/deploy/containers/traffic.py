"""A publisher that carries on through restarts, and remembers what was confirmed."""

import itertools
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress

import pika
from commands import TIMEOUT, until
from pika.adapters.utils.connection_workflow import AMQPConnectorException
from pika.exceptions import AMQPError

QUEUE = "orders"
# An IndexError means that no node runs.
OUTAGES = (AMQPError, AMQPConnectorException, OSError, IndexError)
Parameters = Callable[[], list[pika.ConnectionParameters]]


def loopback(port: int) -> pika.ConnectionParameters:
    """A node on this machine, which may be emulated and too slow for pika's own limits."""
    return pika.ConnectionParameters("127.0.0.1", port, heartbeat=0, socket_timeout=TIMEOUT, stack_timeout=TIMEOUT)


class Traffic:
    """Publishes to a quorum queue through any of the nodes that run at the time."""

    def __init__(self, nodes: Parameters, interval: float = 0.01) -> None:
        self.nodes, self.stopping = nodes, threading.Event()
        self.confirmed: set[bytes] = set()
        self.received: list[bytes] = []
        self.interval = interval
        with pika.BlockingConnection(nodes()) as connection:
            connection.channel().queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})
        self.thread = threading.Thread(target=self.publish, daemon=True)
        self.thread.start()

    def publish(self) -> None:
        numbers = itertools.count()
        while not self.stopping.wait(0.1):
            with suppress(*OUTAGES), pika.BlockingConnection(random.choice(self.nodes())) as connection:
                channel = connection.channel()
                channel.confirm_delivery()
                while not self.stopping.is_set():
                    body = str(next(numbers)).encode()
                    channel.basic_publish("", QUEUE, body, mandatory=True)
                    self.confirmed.add(body)
                    time.sleep(self.interval)

    def await_progress(self) -> None:
        wanted = len(self.confirmed) + 20
        until("further confirms", lambda: len(self.confirmed) >= wanted)

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join(TIMEOUT)

    def lost(self) -> set[bytes]:
        """Stops, empties the queue, and returns the confirmed messages that it did not have."""
        self.stop()
        missing = set(self.confirmed)
        with pika.BlockingConnection(self.nodes()) as connection:
            for method, _, body in connection.channel().consume(QUEUE, auto_ack=True, inactivity_timeout=TIMEOUT):
                self.received.append(body)
                missing.discard(body)
                if method is None or not missing:
                    break
        return missing
