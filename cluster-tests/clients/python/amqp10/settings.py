"""A node with the configuration in tests/protocols/amqp10.rs."""

from proton import symbol

from amqp10.case import both_types, equal
from amqp10.raw import Pair


def test_limits_are_advertised_and_enforced(case):
    address, raw = case.queue(), case.socket()
    opened, begun = raw.login(case.vhost), raw.begin()
    link = raw.sender(address)
    equal(raw.mechanisms, ["PLAIN"])
    equal((opened.channel_max, opened.idle, begun.handle_max, begun.window, raw.credit), (1, 2000, 7, 50, 10))
    for _ in range(2):
        raw.transfer(link, bytes(600), more=True)
    equal(raw.condition("detach"), "link:message-size-exceeded")
    equal([raw.refusal(False, v1) for v1 in ["q", "/queue/q"]], ["invalid-field"] * 2)
    equal(raw.condition("close"), "resource-limit-exceeded")


@both_types
def test_credit_reaches_the_queue_in_batches(case):
    address, raw = case.queue(messages=30), case.raw()
    link = raw.receiver(address, 10)
    equal((raw.bodies(link, 10), case.depth()), (list(range(10)), 20))
    raw.flow(handle=link, count=10, credit=50, drain=True)
    equal((raw.expect("flow", drain=True).count, len(raw.seen("transfer"))), (60, 20))


def test_a_missing_permission_can_end_only_the_link(case):
    case.permit("guest", configure="^$", read="^$")
    raw = case.raw(properties={symbol("ignore-maintenance"): True})
    equal((raw.refusal(True, "/queues/q"), Pair(raw)("PUT", "/queues/q")), ("unauthorized-access", 403))
    case.ctl("close_all_connections", "-p", case.vhost, "bye")
    equal(raw.condition("close"), "internal-error")
