"""What a queue owes to others outlasts its deletion, and is not multiplied by a full target.

A policy must keep the classic queues whose names begin with `local-` on one node.
"""

import pika
import scenario
from quorum_queue import Queues
from scenario import Scenario

# More than a worker fetches at a time.
BACKLOG = 10_000
# The type of each kind of queue.
TYPES = {"quorum": "quorum", "classic": "classic", "local": "classic"}


def towards(queue: str) -> dict[str, str]:
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def deletion(q: Queues, kind: str) -> None:
    dead = q.new(f"dead-{kind}")
    source = q.new(f"{kind}-deleted", {"x-queue-type": TYPES[kind], **towards(dead)})
    channel = q.connection.channel()
    for number in range(BACKLOG):
        channel.basic_publish("", source, str(number))

    channel.basic_qos(prefetch_count=BACKLOG)
    deliveries = channel.consume(source, inactivity_timeout=60)
    tags = [next(deliveries)[0].delivery_tag for _ in range(BACKLOG)]
    channel.basic_nack(tags[-1], multiple=True, requeue=False)
    channel.queue_delete(source)

    q.new_named(source)
    q.becomes(f"all dead letters of a deleted {kind} queue arrive", dead, BACKLOG, 60)


def cycle(run: Scenario, q: Queues) -> None:
    exchange, dead = q.exchange("round", "direct"), q.new("mended")
    kept = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
    source = q.new("circling", {"x-message-ttl": 1, "x-dead-letter-exchange": exchange, **kept})
    q.channel.queue_bind(source, exchange, source)
    q.channel.queue_bind(dead, exchange, "witness")

    q.publish(source, "kept")
    q.publish(source, "later", headers={"CC": ["witness"]})
    run.equal("a later dead letter overtakes one in a cycle", q.take(dead, 60)[2], "later")
    q.channel.queue_bind(dead, exchange, source)
    run.equal("which follows once it has a way out", q.take(dead, 60)[2], "kept")


def overflow(run: Scenario, q: Queues, kind: str) -> None:
    dead, exchange = q.new(f"overflowed-{kind}"), run.name_of(f"later-{kind}")
    full = q.new(f"{kind}-short", {"x-queue-type": "classic", "x-max-length": 1, "x-overflow": "reject-publish-dlx", **towards(dead)})
    q.channel.exchange_declare(exchange, "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    q.channel.queue_bind(full, exchange)

    def send(text: str) -> None:
        q.channel.basic_publish(exchange, "", text, pika.BasicProperties(headers={"x-delay": 1}))

    send("fits")
    for text in "abc":
        send(text)
        run.equal("a delayed message overflows once", q.take(dead, 60)[2], text)


def overflow_from_one_copy(run: Scenario, q: Queues, kind: str) -> None:
    dead = q.new(f"beyond-{kind}")
    full = q.new(f"{kind}-full", {"x-queue-type": TYPES[kind], "x-max-length": 1, "x-overflow": "reject-publish-dlx", **towards(dead)})
    source = q.new(f"local-expiring-{kind}", {"x-queue-type": "classic", "x-message-ttl": 1, **towards(full)})
    for text in "ab":
        q.publish(source, text)

    q.becomes("the first dead letter fits", full, 1, 60)
    run.equal(f"a full {kind} queue does not dead-letter what its source retries", q.take(dead, 2), None)
    run.equal("the second waits for room", [q.take(full, 60)[2] for _ in "ab"], ["a", "b"])


def body(run: Scenario) -> None:
    q = Queues(run)
    for kind in TYPES:
        deletion(q, kind)
        overflow_from_one_copy(run, q, kind)
    cycle(run, q)
    for kind in ["classic", "local"]:
        overflow(run, q, kind)


if __name__ == "__main__":
    scenario.run("outbox", body)
