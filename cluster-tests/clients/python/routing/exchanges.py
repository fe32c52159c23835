"""The random and hash exchanges on three nodes, alternate exchanges, and what exchanges refuse."""

import pika
import scenario
from harness.wait import eventually
from quorum_queue import Queues, refused

COUNT = 40


def body(run):
    nodes = [Queues(run, node) for node in range(3)]
    queues = [q.channel.queue_declare(run.name_of(f"on-{n}")).method.queue for n, q in enumerate(nodes)]
    local_random(run, nodes[1], queues)
    hashes(run, nodes, queues)
    random(run, nodes[0], queues)
    alternates(run, nodes[0], queues[0])
    refusals(run, nodes[0], queues[0])


def bound(q, kind, queues, key, arguments=None):
    exchange = q.run.name_of(f"{kind}-{arguments}")
    q.channel.exchange_declare(exchange, kind, arguments=arguments)
    for queue in queues:
        q.channel.queue_bind(queue, exchange, key)
    return exchange


def counts(q, queues):
    return [q.channel.queue_purge(queue).method.message_count for queue in queues]


def is_routed(q, exchange):
    try:
        q.channel.basic_publish(exchange, "k", b"m", mandatory=True)
    except pika.exceptions.UnroutableError:
        return False
    return True


def local_random(run, q, queues):
    exchange = bound(q, "x-local-random", queues, "")
    run.check("routed", all(is_routed(q, exchange) for _ in range(COUNT)))
    run.equal("only the local queue gets messages", counts(q, queues), [0, COUNT, 0])
    q.channel.queue_unbind(queues[1], exchange, "")
    run.check("without one they are returned", not is_routed(q, exchange))


def hashes(run, nodes, queues):
    for kind, arguments, message in (
        ("x-modulus-hash", None, lambda n: (str(n), {})),
        ("x-consistent-hash", None, lambda n: (str(n), {})),
        ("x-consistent-hash", {"hash-header": "h"}, lambda n: ("k", {"headers": {"h": n}})),
        ("x-consistent-hash", {"hash-property": "message_id"}, lambda n: ("k", {"message_id": str(n)})),
        ("x-consistent-hash", {"hash-property": "timestamp"}, lambda n: ("k", {"timestamp": n})),
    ):
        exchange = bound(nodes[0], kind, queues, "1", arguments)
        spreads = []
        for q in nodes[:2]:
            # A write through this node makes sure that it has the bindings.
            q.channel.queue_bind(queues[0], exchange, "1")
            for n in range(COUNT):
                key, properties = message(n)
                q.publish(key, n, exchange, **properties)
            spreads.append([node.drain(queue) for node, queue in zip(nodes, queues, strict=True)])
        run.equal(f"{exchange}: nodes agree", spreads[0], spreads[1])
        run.check(f"{exchange}: spread", all(spreads[0]) and sum(map(len, spreads[0])) == COUNT, spreads[0])


def random(run, q, queues):
    exchange, entry = bound(q, "x-random", queues, "any"), q.exchange("entry")
    q.channel.exchange_bind(exchange, entry)
    for _ in range(2 * COUNT):
        q.publish("k", "m", entry)
    spread = counts(q, queues)
    run.check("identical publishes are spread", all(spread) and sum(spread) == 2 * COUNT, spread)
    kept = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
    source = q.new("source", {"x-message-ttl": 0, "x-dead-letter-exchange": exchange, **kept})
    for n in range(2 * COUNT):
        q.publish(source, n)
    eventually(lambda: sum(map(q.ready, queues)) >= 2 * COUNT, 30)
    run.equal("each dead letter arrives once", sum(counts(q, queues)), 2 * COUNT)


def alternates(run, q, queue):
    exchange = bound(q, "fanout", [queue], "")
    for kind in ("direct", "topic"):
        exchange = bound(q, kind, [], "", {"alternate-exchange": exchange})
    run.check("what a chain of alternate exchanges routes is not returned", is_routed(q, exchange))
    run.equal("it arrives", q.drain(queue), ["m"])


def refusals(run, q, queue):
    def fails(method, *args, **kwargs):
        refused(run, f"{method} {args} {kwargs}", 406, lambda: getattr(q.connection.channel(), method)(*args, **kwargs))

    ring, local = q.exchange("ring", "x-consistent-hash"), q.exchange("local", "x-local-random")
    for weight in ("", "0", "-1", "1.5", "10001"):
        fails("queue_bind", queue, ring, weight)
    for arguments in ({"hash-header": "h", "hash-property": "timestamp"}, {"hash-property": "type"}, {"hash-header": 1}):
        fails("exchange_declare", "bad", "x-consistent-hash", arguments=arguments)
    fails("queue_bind", queue, local, "key")
    fails("queue_bind", q.new("replicated"), local, "")
    fails("exchange_bind", ring, local)
    fails("queue_bind", queue, "amq.topic", "#.a.#.b.#")


if __name__ == "__main__":
    scenario.run("exchanges", body)
