"""Publishes with one exchange and routing key are each routed by their own headers and properties."""

import scenario
from quorum_queue import Queues

# Long enough for the channel to cache routes, and then to give up on caching each.
NUMBERS = range(150)


def publish_all(q, exchange, key, every_fifth):
    for n in NUMBERS:
        q.publish(key, n, exchange, headers={"n": n, **(every_fifth if n % 5 == 3 else {})}, message_id=str(n))


def body(run):
    q = Queues(run)
    first, second = (q.channel.queue_declare("", exclusive=True).method.queue for _ in range(2))
    everything = [str(n) for n in NUMBERS]
    fifths = everything[3::5]

    for name in ("CC", "BCC"):
        publish_all(q, "", first, {name: [second]})
        run.equal(name, (q.drain(first), q.drain(second)), (everything, fifths))

    fanout, headers = q.exchange("all"), q.exchange("marked", "headers")
    q.channel.queue_bind(first, fanout)
    q.channel.queue_bind(second, headers, "", {"x-match": "all", "mark": "yes"})
    publish_all(q, fanout, "", {"mark": "yes"})
    run.equal("a fanout", (q.drain(first), q.drain(second)), (everything, []))
    q.channel.exchange_bind(headers, fanout)
    publish_all(q, fanout, "", {"mark": "yes"})
    run.equal("a headers exchange behind it", (q.drain(first), q.drain(second)), (everything, fifths))

    for argument, value in (("hash-header", "n"), ("hash-property", "message_id")):
        hashing = run.name_of(argument)
        q.channel.exchange_declare(hashing, "x-consistent-hash", arguments={argument: value})
        for queue in (first, second):
            q.channel.queue_bind(queue, hashing, "10")
        publish_all(q, hashing, "", {})
        shares = [len(q.drain(queue)) for queue in (first, second)]
        run.check(argument, min(shares) > 0 and sum(shares) == len(NUMBERS), str(shares))


if __name__ == "__main__":
    scenario.run("varying_headers", body)
