"""At-least-once dead letters without a route are kept, and hold up no others."""

import scenario
from quorum_queue import Queues

RETIRED = 100


def body(run):
    q = Queues(run)
    entry, dlx = q.exchange("entry"), q.exchange("dlx", "topic")
    kept = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
    q.channel.queue_bind(q.new("waiting", {"x-message-ttl": 1, "x-dead-letter-exchange": dlx, **kept}), entry)
    target = q.new("target")
    q.channel.queue_bind(target, dlx, "living")
    for n in range(RETIRED):
        q.publish("retired", n, entry)
    q.publish("living", "routable", entry)
    q.becomes("the one with a route arrives", target, 1, 30)
    q.channel.queue_bind(target, dlx, "retired")
    q.becomes("the others follow once they have one", target, RETIRED + 1, 30)
    run.equal("in order", q.drain(target), ["routable", *map(str, range(RETIRED))])


if __name__ == "__main__":
    scenario.run("unroutable_dead_letters", body)
