"""Dead letters and mandatory messages wait for a target. The nodes let 100 kB of expired and evicted ones wait for a route."""

import json
from typing import Any

import pika
import pytest
from amqp10.case import both_hosts
from mqtt.case import Case, becomes, equal
from proton import Delivery, Message

from gates.clients import (
    HOUR,
    bodies,
    delayed_exchange,
    is_withheld,
    refused,
    send,
    take,
)

KINDS = ["local", "mirrored", "quorum"]
DIGITS = list("0123456789")


def source(case: Case, kind: str, **arguments: Any) -> str:
    """Declares a queue that is named after its kind."""
    if kind == "local":
        case.keep_one_copy("^local$")
    case.queue(kind, queue_type="quorum" if kind == "quorum" else "classic", **arguments)
    return kind


def reject(case: Case, queue: str, texts: list[str]) -> None:
    for text in texts:
        send(case, text, queue)
        case.channel.basic_reject(take(case, queue, auto_ack=False)[0].delivery_tag, requeue=False)


def waiting(case: Case, queue: str) -> int:
    return case.queues("messages_dlx")[queue]


def discard(case: Case, queue: str) -> int:
    return case.rows("discard_dead_letters", "-p", case.vhost, queue)["discarded"]


def holding_exchanges(case: Case) -> dict[str, str]:
    """Declares a fanout exchange of each type that holds messages, and returns their holding queues."""
    delayed_exchange(case, name="delayed", kind="fanout")
    case.channel.exchange_declare("deduplicated", "x-message-deduplication", durable=True)
    return {name: f"amq.{name}.{name}" for name in ["delayed", "deduplicated"]}


def test_letters_wait_for_a_route_beside_the_limit_and_hold_up_no_others(case: Case) -> None:
    for kind in KINDS:
        source(case, kind, dead_letter_exchange="amq.direct", max_length=2, overflow="reject-publish")
        target = f"dead-{kind}"
        case.queue(target)
        case.channel.queue_bind(target, "amq.direct", "routable")
        reject(case, kind, DIGITS)

        case.channel.basic_publish("", kind, "overtakes", pika.BasicProperties(headers={"CC": ["routable"]}))
        case.channel.basic_reject(take(case, kind, auto_ack=False)[0].delivery_tag, requeue=False)
        equal(bodies(case, 1, target), ["overtakes"])
        becomes(lambda kind=kind: waiting(case, kind), 10)

        case.channel.queue_bind(target, "amq.direct", kind)
        equal(bodies(case, 10, target), DIGITS)
        case.channel.queue_delete(target)


@both_hosts
def test_a_classic_queue_with_waiting_letters_is_not_empty(case: Case) -> None:
    source(case, "classic", dead_letter_exchange="amq.direct")
    reject(case, "classic", DIGITS)
    becomes(lambda: waiting(case, "classic"), 10)
    refused(case, 406, "not empty", lambda channel: channel.queue_delete("classic", if_empty=True))
    equal(waiting(case, "classic"), 10)


def test_letters_wait_for_a_route_that_depends_on_their_headers(case: Case) -> None:
    source(case, "quorum", dead_letter_exchange="amq.headers")
    case.queue("dead")
    case.channel.queue_bind("dead", "amq.headers", arguments={"x-match": "all-with-x", "x-first-death-reason": "expired"})
    reject(case, "quorum", DIGITS)
    case.channel.queue_bind("dead", "amq.headers", arguments={"x-match": "all-with-x", "x-first-death-reason": "rejected"})
    equal(sorted(bodies(case, 10, "dead")), DIGITS)


@pytest.mark.parametrize("target", ["local", "mirrored"])
def test_letters_wait_for_a_full_target(case: Case, target: str) -> None:
    if target == "local":
        case.keep_one_copy("^dead$")
    case.queue("dead", queue_type="classic", max_length=1, overflow="reject-publish")
    for kind in KINDS:
        reject(case, source(case, kind, dead_letter_exchange="", dead_letter_routing_key="dead"), DIGITS)
        becomes(lambda kind=kind: waiting(case, kind), 9)
        equal(sorted(bodies(case, 10, "dead")), DIGITS)


def test_at_most_once_drops_the_waiting_letters_and_later_ones(case: Case) -> None:
    for kind in ["local", "quorum"]:
        reject(case, source(case, kind, dead_letter_exchange="absent"), DIGITS)
    becomes(lambda: case.queues("messages_dlx"), {"local": 10, "quorum": 10})

    case.ctl("set_policy", "-p", case.vhost, "drop", "^(local|quorum)$", json.dumps({"dead-letter-strategy": "at-most-once"}), "--force")
    source(case, "mirrored", dead_letter_exchange="absent", dead_letter_strategy="at-most-once")
    for kind in KINDS:
        reject(case, kind, DIGITS if kind == "mirrored" else ["later"])
    becomes(lambda: case.queues("messages_dropped"), {"local": 11, "mirrored": 10, "quorum": 11})
    becomes(lambda: case.queues("messages_dlx"), dict.fromkeys(KINDS, 0))


def test_an_operator_discards_only_the_letters_that_wait(case: Case) -> None:
    case.queue("full", queue_type="classic", max_length=0, overflow="reject-publish")
    for kind in KINDS:
        reject(case, source(case, kind, dead_letter_exchange="amq.direct"), DIGITS)
        becomes(lambda kind=kind: waiting(case, kind), 10)
        equal(discard(case, kind), 10)

        case.channel.queue_bind("full", "amq.direct", kind)
        reject(case, kind, DIGITS)
        send(case, "ready", kind)
        # A letter counts as waiting only once its target has refused one.
        becomes(lambda kind=kind: (discard(case, kind), waiting(case, kind))[1], 0)
        equal((discard(case, kind), case.queues("messages_dropped")[kind], bodies(case, 1, kind)), (0, 20, ["ready"]))


def test_only_expired_and_evicted_letters_without_a_route_are_capped(case: Case) -> None:
    large = [digit * 30_000 for digit in DIGITS]
    for kind, limit in [("quorum", {"message_ttl": 0}), ("local", {"max_length": 0}), ("classic", {"max_length": 0})]:
        source(case, kind, dead_letter_exchange="absent", **limit)
        for text in large:
            send(case, text, kind)
        becomes(lambda kind=kind: (waiting(case, kind), case.queues("messages_dropped")[kind]), (3, 7))
        equal(discard(case, kind), 3)

    reject(case, source(case, "mirrored", dead_letter_exchange="", dead_letter_routing_key="dead"), large)
    case.queue("dead")
    equal(sorted(bodies(case, 10, "dead")), large)


def test_letters_without_a_route_keep_no_queue_from_expiring(case: Case) -> None:
    source(case, "quorum", dead_letter_exchange="absent", message_ttl=0, expires=2000, messages=1)
    becomes(case.queues, {})


def test_a_mandatory_message_without_a_route_is_returned(case: Case) -> None:
    case.queue()
    for exchange in holding_exchanges(case):
        with pytest.raises(pika.exceptions.UnroutableError):
            send(case, "returned", exchange=exchange, delay=HOUR, deduplication_header="k")
        message = Message("released", properties={"x-delay": HOUR, "x-deduplication-header": "k"})
        sender = case.proton().create_sender(f"/exchanges/{exchange}")
        equal(sender.send(message, error_states=[]).remote_state, Delivery.RELEASED)

        case.channel.queue_bind("q", exchange)
        send(case, "resent", exchange=exchange, delay=1, deduplication_header="k")
        equal(bodies(case, 1), ["resent"])


def test_a_mandatory_message_waits_if_its_route_has_gone(case: Case) -> None:
    holding = holding_exchanges(case)["delayed"]
    case.queue()
    case.channel.queue_bind("q", "delayed")
    case.channel.basic_publish("delayed", "", "plain", pika.BasicProperties(headers={"x-delay": 5000}))
    send(case, "mandatory", exchange="delayed", delay=5000)
    case.channel.queue_delete("q")
    becomes(lambda: (waiting(case, holding), case.queues("messages")[holding]), (1, 1))

    case.queue()
    case.channel.queue_bind("q", "delayed")
    equal(bodies(case, 1), ["mandatory"])
    assert is_withheld(case)


@both_hosts
def test_a_dead_letter_waits_behind_an_exchange_that_holds_it(case: Case) -> None:
    case.queue()
    for exchange, holding in holding_exchanges(case).items():
        queue = f"to-{exchange}"
        case.queue(queue, queue_type="classic", dead_letter_exchange=exchange)
        send(case, "dead", queue, delay=1, deduplication_header="k")
        case.channel.basic_reject(take(case, queue, auto_ack=False)[0].delivery_tag, requeue=False)
        becomes(lambda holding=holding: waiting(case, holding), 1)

        case.channel.queue_bind("q", exchange)
        equal(bodies(case, 1), ["dead"])
