"""A prefetch limit for a whole channel. The workers' node is not that of the queues."""

import pytest
from gates.clients import bodies, send
from mqtt.case import becomes, equal
from scenario import collect


@pytest.fixture(autouse=True, params=["unmirrored", "mirrored"])
def mirrors(case, request):
    if request.param == "mirrored":
        case.ctl("set_policy", "-p", case.vhost, "mirrors", ".*", '{"ha-mode": "all"}')


def worker(case, *queues):
    """A channel with room for one job, and the list that its deliveries go to."""
    channel, got = case.pika(1), []
    channel.basic_qos(prefetch_count=1, global_qos=True)
    for queue in queues:
        channel.basic_consume(queue, lambda _channel, method, _properties, body: got.append((method, body.decode())))
    return channel, got


def finish(channel, got, count):
    """Acknowledges deliveries one by one. Returns their bodies, none of which may be a redelivery."""
    for number in range(count):
        collect(channel.connection, got, number + 1, 60)
        equal(len(got), number + 1)
        channel.basic_ack(got[-1][0].delivery_tag)
    assert not any(method.redelivered for method, _ in got)
    return [body for _, body in got]


def test_what_a_full_channel_cannot_take_waits_in_its_queue(case):
    case.queue("reports", messages=1, queue_type="classic")
    case.queue("mail", messages=3, queue_type="classic")
    busy, running = worker(case, "reports")
    collect(busy.connection, running, 1, 60)
    busy.basic_consume("mail", print)
    becomes(lambda: case.depth("mail"), 3)
    equal(finish(*worker(case, "mail"), 3), ["0", "1", "2"])


def test_a_worker_goes_on_with_its_queues_in_their_order(case):
    for queue in "abc":
        case.queue(queue, queue_type="classic")
        for number in range(20):
            send(case, f"{queue}{number:02}", queue)
    done = finish(*worker(case, *"abc"), 60)
    equal(sorted(done, key=lambda body: body[0]), [f"{queue}{number:02}" for queue in "abc" for number in range(20)])


def test_a_cancel_leaves_what_was_held_back_unmarked(case):
    case.queue("first", messages=1, queue_type="classic")
    case.queue(messages=2, queue_type="classic")
    busy, running = worker(case, "first")
    collect(busy.connection, running, 1, 60)
    busy.basic_cancel(busy.basic_consume("q", print))
    becomes(case.depth, 2)
    assert not case.channel.basic_get("q", auto_ack=True)[0].redelivered
    equal(bodies(case, 1), ["1"])
