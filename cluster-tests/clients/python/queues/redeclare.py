"""A delete that the broker has decided on never hits a later declaration of the same name."""

import itertools
import socket

import scenario
from quorum_queue import Queues, refused

ROUNDS = 4


def body(run):
    for leave, node in itertools.product(("cancel", "channel", "connection"), (0, 1)):
        auto_delete_queue(run, leave, node)
    auto_delete_exchanges(run)
    exclusive_queue_after_a_reconnect(run)


def round_trip(run, what, q, queue, exchange=""):
    run.check(f"{what}: confirmed", q.publish(queue, "m", exchange))
    run.equal(what, q.drain(queue), ["m"])


def lose_last_consumer(channel, queue):
    channel.basic_cancel(channel.basic_consume(queue, lambda *_: None))


def auto_delete_queue(run, leave, node):
    q = Queues(run, node)
    for n in range(ROUNDS):
        queue = run.name_of(f"auto-{leave}-{node}-{n}")
        channel = run.connect(0).channel()
        channel.queue_declare(queue, auto_delete=True)
        tag = channel.basic_consume(queue, lambda *_: None)
        if leave == "cancel":
            channel.basic_cancel(tag)
        else:
            (channel if leave == "channel" else channel.connection).close()
        # The new queue need not be equivalent to the old one.
        q.channel.queue_declare(queue, auto_delete=True, durable=n % 2 == 1)
        round_trip(run, f"after {leave}", q, queue)
    lose_last_consumer(q.channel, queue)
    refused(run, "a passive declare", 404, lambda: q.ready(queue))


def auto_delete_exchanges(run):
    q = Queues(run)
    outer, inner, queue = (run.name_of(stem) for stem in ("outer", "inner", "bound"))
    for _ in range(3 * ROUNDS):
        for exchange in (outer, inner):
            q.channel.exchange_declare(exchange, "fanout", auto_delete=True)
        q.channel.queue_declare(queue, auto_delete=True)
        q.channel.exchange_bind(inner, outer)
        q.channel.queue_bind(queue, inner)
        round_trip(run, "through auto-delete exchanges", q, queue, outer)
        lose_last_consumer(q.channel, queue)
    refused(run, "both go with the queue", 404, lambda: q.channel.exchange_declare(outer, passive=True))


def exclusive_queue_after_a_reconnect(run):
    queue = run.name_of("exclusive")
    for q in [Queues(run, n // 2) for n in range(2 * ROUNDS)]:
        q.channel.queue_declare(queue, exclusive=True)
        round_trip(run, "after a reconnect", q, queue)
        q.connection._impl._transport._sock.shutdown(socket.SHUT_RDWR)


if __name__ == "__main__":
    scenario.run("redeclare", body)
