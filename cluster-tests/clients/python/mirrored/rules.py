"""A mirrored queue is a classic one to its clients. queues/classic_arguments.py covers the arguments."""

import pika
from gates.clients import bodies, refused, send, take
from mqtt.case import Case, becomes, equal
from pika.adapters.blocking_connection import BlockingChannel
from scenario import collect, consume_within

from mirrored.admin import NODES, set_policy, view


def test_all_but_exclusive_queues_are_mirrored_from_the_start(case: Case) -> None:
    set_policy(case)
    case.channel.queue_declare("q", durable=False, auto_delete=True)
    case.channel.queue_declare("own", exclusive=True)
    equal((view(case)["type"], sorted(view(case)["members"]), view(case)["arguments"]), ("classic", NODES, {}))
    assert "members" not in view(case, "own")
    tag = case.channel.basic_consume("q", print, exclusive=True)
    refused(case, 403, "exclusive", BlockingChannel.basic_consume, "q", print)
    case.channel.basic_cancel(tag)
    becomes(case.queues, {"own": "classic"})


def test_requeues_keep_their_place_and_have_no_limit(case: Case) -> None:
    set_policy(case)
    case.queue(max_priority=200)
    for body in "ab":
        send(case, body, opt_delivery_delay=3_600_000)
    for _ in range(25):
        held = [take(case, auto_ack=False) for _ in "ab"]
        equal([(body, sorted(properties.headers)) for _, properties, body in held], [(n, ["x-opt-delivery-delay"]) for n in "ab"])
        for method, _, _ in reversed(held):
            case.channel.basic_reject(method.delivery_tag)
    for priority in (40, 200, 255):
        case.channel.basic_publish("", "q", str(priority), pika.BasicProperties(priority=priority))
    equal(bodies(case, 5), ["200", "255", "40", "a", "b"])


def test_prefetch_can_be_global_or_unlimited(case: Case) -> None:
    set_policy(case)
    case.queue()
    channel = case.pika(1).connection.channel()
    for number in range(5000):
        channel.basic_publish("", "q", str(number))
    becomes(case.depth, 5000)
    channel.basic_qos(prefetch_count=3, global_qos=True)
    _, got = consume_within(channel, "q", 3, 60)
    equal(case.depth(), 4997)
    channel.basic_qos(prefetch_count=0, global_qos=True)
    collect(channel.connection, got, 5000, 60)
    equal([int(body) for _, _, body in got], list(range(5000)))
