"""Three steps in the default virtual host. Node 0 leads all queues, and is killed after the first."""


from harness.ctl import run_ctl
from mqtt.case import Case, becomes, equal

from gates.clients import (
    HOUR,
    bodies,
    delayed_exchange,
    is_withheld,
    quorum,
    send,
    take,
)


def test_before(case: Case) -> None:
    case.vhost = "/"
    quorum(case, message_groups=True, message_deduplication=True, cache_ttl=HOUR)
    for key in "123":
        send(case, key, group_id="g", deduplication_header=key)
    equal(bodies(case, 1), ["1"])
    send(case, "never", opt_delivery_delay=HOUR)
    quorum(case, "due")
    case.queue("on node 0")
    delayed_exchange(case, "due", "on node 0")
    for queue, delay in [("due", HOUR), ("on node 0", 3000), ("due", 3000)]:
        send(case, str(delay), queue, "later", delay=delay)


def test_without_the_leader(case: Case) -> None:
    case.vhost = "/"
    equal(bodies(case, 1, "due"), ["3000"])
    send(case, "again", deduplication_header="1")
    equal(take(case, auto_ack=False)[2], "2")
    assert is_withheld(case)
    run_ctl(case.nodes[0]["ctl"], "force_checkpoint", tool="queues")


def test_after_the_restart(case: Case) -> None:
    case.vhost = "/"
    equal(bodies(case, 1, "on node 0"), ["3000"])
    equal(bodies(case, 2), ["2", "3"])
    send(case, "again", deduplication_header="1")
    assert is_withheld(case)
    becomes(lambda: [case.queues("messages_delayed")[name] for name in ["q", "amq.delayed.later"]], [1, 1])
