"""Link credit, session windows, outcomes and the end of consumers."""

import time

import pytest
from proton import Delivery, Described, Message, int32, symbol, timestamp, ulong

from amqp10.case import Case, all_kinds, becomes, equal
from amqp10.raw import SETTLED, Pair, make


@all_kinds
def test_echo_and_drain(case):
    raw = case.raw()
    link = raw.receiver(case.queue(messages=3))
    flow = raw.echo(link, credit=1)
    equal((flow.available, flow.credit, len(raw.seen("transfer"))), (2, 0, 1))
    raw.settle(0)
    equal(raw.echo(link, count=1, credit=0).available, 2)
    raw.flow(handle=link, count=1, credit=99, drain=True)
    flow = raw.expect("flow")
    equal((flow.count, flow.credit, flow.drain, len(raw.seen("transfer"))), (100, 0, True, 3))
    case.queue(messages=2)
    equal((raw.echo(link, count=100, credit=1).available, raw.bodies(link, 4)), (1, [0, 1, 2, 0]))


@all_kinds
def test_a_drain_waits_behind_a_closed_window(case):
    raw = case.raw(window=0)
    raw.flow(handle=raw.receiver(case.queue(messages=1)), credit=-1, drain=True)
    raw.echo()
    becomes(case.depth, 0)
    raw.echo()
    equal(raw.backlog, [])
    raw.window = 1
    raw.flow()
    equal([raw.frame().kind, raw.frame().drain], ["transfer", True])


@all_kinds
def test_a_backlog_behind_a_closed_window_arrives_in_order(case):
    raw, address = case.raw(window=0), case.queue()
    for number in range(40):
        case.channel.basic_publish("", "q", f"{number:<300000}")
    link = raw.receiver(address, 100, mode=SETTLED)
    becomes(case.depth, 0)
    raw.window = 1
    for number in range(40):
        raw.flow()
        equal(raw.bodies(link, 1), [number])
    raw.detach(link)
    equal(raw.echo(raw.receiver(address), credit=1).count, 0)


@all_kinds
def test_credit_can_be_taken_back(case):
    raw = case.raw()
    link = raw.receiver(case.queue(messages=5), 10)
    raw.echo(link, credit=0)
    case.queue(messages=5)
    delivered = len(raw.seen("transfer"))
    equal((raw.echo(link, credit=0).count, case.depth()), (delivered, 10 - delivered))


def settle(receiver, state, **fields):
    """Settles proton's oldest delivery."""
    for name, value in fields.items():
        setattr(receiver.fetcher.unsettled[0].local, name, value)
    receiver.settle(state)


@all_kinds
def test_outcomes_and_delivery_counts(case):
    connection, address = case.proton(), case.queue(dead_letter_exchange="", dead_letter_routing_key="dead")
    sender = connection.create_sender(address)
    live, dead = connection.create_receiver(address), connection.create_receiver(case.queue("dead"))
    for state, fields, receiver, count in [
        (Delivery.RELEASED, {}, live, 0),
        (Delivery.REJECTED, {}, dead, 1),
        (Delivery.MODIFIED, {}, live, 0),
        (Delivery.MODIFIED, {"failed": True}, live, 1),
        (Delivery.MODIFIED, {"undeliverable": True}, dead, 0),
        (Delivery.MODIFIED, {"undeliverable": True, "failed": True, "annotations": {symbol("x-a"): 1}}, dead, 1),
    ]:
        sender.send(Message("m"))
        message = live.receive()
        equal((message.first_acquirer, message.delivery_count), (True, 0))
        settle(live, state, **fields)
        message = receiver.receive()
        equal((message.body, message.first_acquirer, message.delivery_count), ("m", False, count))
        receiver.accept()
    connection.close()
    equal((case.depth(), case.depth("dead")), (0, 0))


def test_modified_annotations_reach_consumers_and_route_dead_letters(case):
    connection = case.proton()
    dead = connection.create_receiver(case.queue("dead"))
    case.channel.queue_bind("dead", "amq.headers", arguments={"x-match": "any-with-x", "x-opt-why": "bad"})
    for strategy in ["at-most-once", "at-least-once"]:
        arguments = {"dead_letter_exchange": "amq.headers", "dead_letter_strategy": strategy}
        address = case.queue(strategy, 1, queue_type="quorum", overflow="reject-publish", **arguments)
        live = connection.create_receiver(address)
        # First the message from AMQP 0-9-1, then a native one.
        for sender in [connection.create_sender(address)] * 2:
            live.receive()
            settle(live, Delivery.MODIFIED, annotations={symbol("x-opt-a"): [1, {"k": "v"}]})
            equal(live.receive().annotations["x-opt-a"], [1, {"k": "v"}])
            settle(live, Delivery.MODIFIED, undeliverable=True, annotations={symbol("x-opt-why"): "bad"})
            equal(dead.receive().annotations["x-opt-a"], [1, {"k": "v"}])
            sender.send(Message("m", annotations={symbol("x-opt-a"): "old"}))


def test_modified_can_delay_a_message(case):
    raw = case.raw()
    link = raw.receiver(case.queue(messages=2, queue_type="quorum"), 1)
    raw.message(link)
    later = timestamp(int(time.time() + 3600) * 1000)
    raw.settle(0, outcome="modified", annotations={symbol("x-opt-delivery-time"): later})
    equal((raw.echo(link, count=1, credit=5).credit, raw.bodies(link, 1)), (4, [1]))


@all_kinds
def test_detach_requeues_and_a_lost_connection_counts_as_a_failure(case):
    address, raw, other = case.queue(messages=6), case.raw(), case.raw(2)
    for client, count, closed in [(raw, 0, True), (raw, 0, False), (raw, 0, None), (other, 1, True)]:
        link = client.receiver(address, 6)
        messages = [client.message(link) for _ in range(6)]
        equal([(int(bytes(m.body)), m.delivery_count) for m in messages], [(n, count) for n in range(6)])
        if closed is None:
            client.socket.close()
        else:
            client.send("detach", handle=link, closed=closed)
            equal(bool(client.expect("detach").closed), closed)


@all_kinds
def test_one_disposition_spans_links_and_unknown_ids(case):
    raw = case.raw()
    for name in "ab":
        raw.bodies(raw.receiver(case.queue(name, 3), 3), 3)
    raw.settle(-1_000_000, 3)
    raw.send("disposition", role=True, first=5, last=2**30, state=make("accepted"))
    equal(raw.expect("disposition", role=False, settled=True).first, 5)
    raw.send("disposition", role=True, first=0, last=9, settled=True)
    raw.echo()
    becomes(lambda: (case.depth("a"), case.depth("b")), (0, 1))


@all_kinds
def test_a_message_too_large_for_its_link_stays_in_the_queue(case):
    raw, address = case.raw(), case.queue(messages=1)
    raw.receiver(address, 1, max_size=ulong(10), mode=SETTLED)
    equal(raw.condition("detach"), "link:message-size-exceeded")
    equal(raw.message(raw.receiver(address, 1)).delivery_count, 0)


@all_kinds
def test_a_single_active_consumer_is_told_before_its_first_message(case):
    address, first, second = case.queue(messages=1, single_active_consumer=True), case.raw(0), case.raw()
    active, waiting = first.receiver(address, 5), second.receiver(address)
    equal((first.frame().properties, first.frame().kind), ({"rabbitmq:active": True}, "transfer"))
    second.flow(handle=waiting, credit=7, drain=True)
    flow = second.frame()
    equal((flow.properties, flow.count, flow.credit, flow.available), ({"rabbitmq:active": False}, 7, 0, 0))
    second.echo(waiting, count=7, credit=1)
    first.detach(active)
    equal((second.frame().properties, second.frame().kind), ({"rabbitmq:active": True}, "transfer"))


def test_a_higher_priority_takes_over_once_deliveries_are_settled(case):
    address, raw = case.queue(messages=2, queue_type="quorum", single_active_consumer=True), case.raw()
    low = raw.receiver(address, 1)
    raw.message(low)
    high = raw.receiver(address, 1, properties={symbol("rabbitmq:priority"): 10})
    raw.expect("flow", handle=high, properties={"rabbitmq:active": False})
    raw.settle(0)
    raw.expect("flow", handle=low, properties={"rabbitmq:active": False})
    equal(raw.bodies(high, 1), [1])


@all_kinds
def test_the_consumer_timeout(case):
    raw = case.raw()
    link = raw.receiver(case.queue(messages=1), 5, properties={symbol("rabbitmq:consumer-timeout"): 500})
    raw.message(link)
    if case.kind == "classic":
        equal((raw.condition("detach"), case.depth()), ("precondition-failed", 1))
    else:
        equal((raw.expect("disposition", role=False, first=0).state.kind, case.depth()), ("released", 1))
        raw.settle(0, outcome="released")
        equal(raw.message(link).delivery_count, 0)


@pytest.mark.parametrize("mirrored", [False, True])
@pytest.mark.parametrize("single", [False, True])
def test_a_stalled_receiver_of_a_classic_queue_keeps_its_link(case: Case, mirrored: bool, single: bool) -> None:
    name = f"q-{mirrored}-{single}"
    if mirrored:
        case.ctl("set_policy", "-p", case.vhost, name, name, '{"ha-mode": "all"}')
    arguments = {"x-queue-type": "classic", "x-consumer-timeout": 300, "x-single-active-consumer": single}
    case.channel.queue_declare(name, durable=True, auto_delete=True, arguments=arguments)
    for body in "01":
        case.channel.basic_publish("", name, body)

    raw = case.raw()
    link = raw.receiver(f"/queues/{name}", 10, properties={symbol("rabbitmq:priority"): int32(5)})
    equal(raw.bodies(link, 2), [0, 1])
    equal(raw.expect("disposition", role=False, first=0).state.kind, "released")
    becomes(lambda: case.depth(name), 2)

    other = case.raw(2)
    successor = other.receiver(f"/queues/{name}", 1, mode=SETTLED)
    equal(other.bodies(successor, 1), [0])
    other.detach(successor)

    # The late settlement ends the pause, and does not remove the requeued message.
    raw.settle(1)
    equal((raw.bodies(link, 1), raw.seen("detach")), ([1], []))


def test_filters_are_not_echoed(case):
    raw, selector = case.raw(), {symbol("sql-filter"): Described(ulong(0x120), "a = 1")}
    raw.receiver(None, source=make("source", address=case.queue(), filter=selector))
    equal((raw.source.filter, raw.source.distribution, raw.source.default_outcome.kind), (None, "move", "released"))


def test_direct_replies_wait_for_credit(case):
    raw, responder = case.raw(), case.raw(2)
    source = make("source", dynamic=True, expiry=symbol("link-detach"), capabilities=symbol("rabbitmq:volatile-queue"))
    link, manage = raw.receiver(None, 3, source=source, mode=SETTLED), Pair(responder)
    address = raw.source.address
    case.channel.basic_publish("", address.removeprefix("/queues/"), "7")
    equal((raw.bodies(link, 1), manage("GET", address)), ([7], 200))
    sender = responder.sender(address)
    equal([responder.publish(sender).kind for _ in range(3)], ["accepted"] * 3)
    for _ in range(2):
        raw.expect("transfer", handle=link)
    raw.echo(link)
    equal(raw.seen("transfer"), [])
    raw.flow(handle=link, count=3, credit=1)
    raw.expect("transfer", handle=link)
    raw.detach(link)
    equal(responder.refusal(False, address), "not-found")
    equal((manage("GET", address), raw.refusal(False, address)), (404, "not-found"))


def test_outcomes_change_nothing_in_a_stream(case):
    raw = case.raw()
    link = raw.receiver(case.queue(queue_type="stream"), 9)
    case.queue(messages=4, queue_type="stream")
    for number, outcome in enumerate(["accepted", "rejected", "released", "modified"]):
        equal(bool(raw.expect("transfer", id=number).settled), False)
        raw.settle(number, outcome=outcome)
    equal((raw.echo(link, count=4).credit, raw.seen("transfer")), (5, []))
    becomes(case.depth, 4)
