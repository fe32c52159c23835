"""`x-recent-history`. Each step is a run of its own, so that nodes can restart in between."""

import argparse
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event

import scenario
from quorum_queue import Queues, refused
from scenario import Scenario

KIND = "x-recent-history"
LENGTH = "x-recent-history-length"


def declare(q: Queues, name: str, length: int) -> str:
    q.channel.exchange_declare(name, KIND, durable=True, arguments={LENGTH: length})
    return name


def bound(q: Queues, exchange: str, key: str = "") -> str:
    queue = q.channel.queue_declare("", exclusive=True).method.queue
    q.channel.queue_bind(queue, exchange, key)
    return queue


def history(q: Queues, exchange: str) -> list[str]:
    return q.drain(bound(q, exchange))


def replays(run: Scenario) -> None:
    nodes = [Queues(run, node) for node in range(3)]
    q = nodes[0]
    exchange = q.exchange("history", KIND)
    for node in nodes:
        node.channel.exchange_declare(exchange, passive=True)
    for number in range(30):
        nodes[number % 3].publish(f"k{number}", number, exchange, priority=3)
    latest = [str(number) for number in range(10, 30)]
    run.equal("each node replays the last 20 of all nodes", [history(node, exchange) for node in nodes], [latest] * 3)
    queue = q.new("replicated")
    q.channel.queue_bind(queue, exchange, "a")
    q.channel.queue_bind(queue, exchange, "a")
    q.publish("", "live", exchange, priority=3, headers={"x-recent-history-no-store": True})
    method, properties, _ = q.take(queue)
    run.equal("a message is replayed as published", (method.exchange, method.routing_key, properties.priority), (exchange, "k10", 3))
    run.equal("a repeated bind replays nothing", q.drain(queue), [*latest[1:], "live"])
    q.channel.queue_bind(queue, exchange, "b")
    q.becomes("another key replays again", queue, 20)
    run.equal("a message can ask not to be stored", q.drain(queue), latest)
    behind = q.exchange("behind", "topic")
    queues = [bound(q, behind, key) for key in ("#", "k12")]
    q.channel.exchange_bind(behind, exchange)
    in_order = latest[::-1] if run.options.rabbitmq else latest
    run.equal("a bound exchange routes the history", [q.drain(queue) for queue in queues], [in_order, ["12"]])
    q.channel.exchange_delete(exchange)
    run.equal("the history goes with its exchange", history(q, declare(q, exchange, 2)), [])
    for length in (0, -1, "5", True):
        refused(run, f"length {length!r}", 406, partial(q.connection.channel().exchange_declare, "bad", KIND, arguments={LENGTH: length}))


def sources(run: Scenario) -> None:
    q = Queues(run)
    exchange, front = declare(q, run.name_of("sources"), 4), q.exchange("front")
    q.channel.exchange_bind(exchange, front)
    for text in "abc":
        q.publish("", text, front)
    live = bound(q, exchange)
    run.equal("messages from another exchange", q.drain(live), list("abc"))
    strategies = ["at-most-once", "at-least-once"]
    for strategy in strategies:
        dying = q.new(strategy, {"x-dead-letter-exchange": exchange, "x-dead-letter-strategy": strategy, "x-overflow": "reject-publish"})
        q.publish(dying, strategy)
        q.channel.basic_reject(q.take(dying, auto_ack=False)[0].delivery_tag, requeue=False)
        run.equal("a dead letter arrives", q.take(live, seconds=60)[2], strategy)
    run.equal("dead letters are stored once", history(q, exchange), ["b", "c", *strategies])


def races(run: Scenario) -> None:
    q, publisher, stop = Queues(run), Queues(run), Event()
    exchange = declare(q, run.name_of("races"), 1000)

    def publish() -> int:
        count = 0
        while count < 500 and not stop.is_set():
            publisher.publish("", count, exchange)
            count += 1
        return count

    with ThreadPoolExecutor() as pool:
        published = pool.submit(publish)
        queues = [bound(q, exchange) for _ in range(4)]
        stop.set()
    for queue in queues:
        numbers = [int(text) for text in q.drain(queue)]
        run.equal("no message is both replayed and routed", len(set(numbers)), len(numbers))
        # The one that is being routed during the bind may be stored too late.
        run.check("the others arrive", len(numbers) >= published.result() - 1, numbers)


def fill(run: Scenario) -> None:
    q = Queues(run)
    q.publish("", "kept", declare(q, "quiet", 5))


def flood(run: Scenario) -> None:
    q = Queues(run)
    declare(q, "busy", 1000)
    for number in range(40):
        q.publish("", str(number).ljust(1_000_000), "busy")
    run.equal("the newest that fit are kept", [int(text) for text in history(Queues(run, 1), "busy")], list(range(24, 40)))
    q.channel.exchange_delete("busy")


def kept(run: Scenario) -> None:
    run.equal("the history is kept", history(Queues(run), "quiet"), ["kept"])


def add(run: Scenario) -> None:
    Queues(run).publish("", "added", "quiet")


def added(run: Scenario) -> None:
    run.equal("the history has both", history(Queues(run), "quiet"), ["kept", "added"])


def crowd(run: Scenario) -> None:
    q = Queues(run)
    exchange = declare(q, run.name_of("crowd"), 300)
    subscribers = [Queues(run, node) for node in range(12)]
    for number in range(300):
        q.publish("", str(number).ljust(1000), exchange)
    with ThreadPoolExecutor(len(subscribers)) as pool:
        counts = list(pool.map(lambda subscriber: subscriber.ready(bound(subscriber, exchange)), subscribers))
    run.equal("concurrent binds each get all of it", counts, [300] * len(subscribers))


def withheld(run: Scenario) -> None:
    run.equal("an alarm stops replays", history(Queues(run), "quiet"), [])


STEPS = {step.__name__: step for step in (replays, sources, races, fill, flood, kept, add, added, crowd, withheld)}


def body(run: Scenario) -> None:
    for name in run.options.steps.split(","):
        STEPS[name](run)


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--steps", default="replays,sources", help="comma-separated; the default also passes on RabbitMQ")
    parser.add_argument("--rabbitmq", action="store_true", help="expect what RabbitMQ does differently")


if __name__ == "__main__":
    scenario.run("recent_history", body, arguments)
