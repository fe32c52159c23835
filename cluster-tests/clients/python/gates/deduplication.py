"""Deduplication in a quorum queue and in an exchange."""

import uuid

from mqtt.case import Case, becomes, equal
from pika.adapters.blocking_connection import BlockingChannel
from proton import Message

from gates.clients import HOUR, bodies, is_withheld, quorum, refused, send, take


def test_protocols_share_the_keys_of_a_queue(case: Case) -> None:
    sender = case.proton().create_sender(quorum(case, message_deduplication=True))
    case.channel.queue_bind("q", "amq.topic", "t")
    send(case, "first", deduplication_header=7)
    sender.send(Message("again", properties={"x-deduplication-header": "7"}))
    equal(case.paho().publish("t", "again", UserProperty=("x-deduplication-header", "7")), 0)
    send(case, "free")
    send(case, "free")
    equal(bodies(case, 3), ["first", "free", "free"])
    equal(case.queues("messages_deduplicated"), {"q": 2})
    becomes(lambda: case.queues("deduplication_keys"), {"q": 0})
    send(case, "new", deduplication_header=7, cache_ttl=HOUR)
    equal(bodies(case, 1), ["new"])
    becomes(lambda: case.queues("messages"), {"q": 0})
    send(case, "again", deduplication_header=7)
    assert is_withheld(case)


def test_a_policy_sets_a_bounded_window(case: Case) -> None:
    case.ctl("set_policy", "-p", case.vhost, "once", "q", '{"message-deduplication": true, "cache-size": 2}', node=0)
    quorum(case)
    for key in "abaca":
        send(case, key, deduplication_header=key)
    equal(bodies(case, 4), list("abca"))
    equal(case.queues("deduplication_evictions"), {"q": 2})
    assert any("warren_deduplication_evictions_total 2" in case.ctl("metrics", node=node) for node in range(3))


def test_a_message_that_returns_from_a_retry_queue_is_no_duplicate(case: Case) -> None:
    quorum(case, message_deduplication=True, cache_ttl=HOUR, dead_letter_exchange="", dead_letter_routing_key="retry")
    case.queue("retry", message_ttl=1, dead_letter_exchange="", dead_letter_routing_key="q")
    send(case, "m", deduplication_header="k")
    for _ in range(2):
        case.channel.basic_reject(take(case, auto_ack=False)[0].delivery_tag, requeue=False)
    equal(bodies(case, 1), ["m"])


def test_an_exchange_fans_out_once_for_each_key(case: Case) -> None:
    arguments = {"x-cache-size": "100", "x-cache-persistence": "disk"}
    case.channel.exchange_declare("once", "x-message-deduplication", arguments=arguments)
    for name, kind in [("q", "classic"), ("r", "quorum")]:
        case.queue(name, queue_type=kind)
        case.channel.queue_bind(name, "once", "any")
    key = uuid.uuid4()
    send(case, "first", exchange="once", deduplication_header=str(key))
    equal(bodies(case, 1), ["first"])
    case.proton().create_sender("/exchanges/once").send(Message(b"again", inferred=True, properties={"x-deduplication-header": key}))
    send(case, "last", exchange="once", deduplication_header="other")
    equal((bodies(case, 1), bodies(case, 2, "r")), (["last"], ["first", "last"]))


def test_wrong_arguments_are_refused_by_name(case: Case) -> None:
    for name, value in [("x-cache-size", 0), ("x-cache-ttl", -1), ("x-cache-persistence", "tape")]:
        refused(case, 406, name, BlockingChannel.exchange_declare, "x", "x-message-deduplication", arguments={name: value})
    for name in ["x-cache-size", "x-cache-ttl", "x-message-deduplication", "x-message-groups", "x-holds-for"]:
        refused(case, 406, name, BlockingChannel.queue_declare, "q", durable=True, arguments={"x-queue-type": "quorum", name: -1})
    refused(case, 406, "x-message-groups", BlockingChannel.queue_declare, "q", durable=True, arguments={"x-message-groups": True})
    # RabbitMQ accepts it, so it only draws a warning.
    case.queue(message_deduplication=True)
