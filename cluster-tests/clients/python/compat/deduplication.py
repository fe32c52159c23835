"""Deduplication as the users of RabbitMQ's plugin set it up."""

import json

import pytest
from gates.clients import HOUR, bodies, send, take
from mqtt.case import becomes

from compat.api import call, change


def test_a_policy_sets_the_window_of_an_exchange(case):
    case.channel.exchange_declare("once", "x-message-deduplication", arguments={"x-cache-ttl": HOUR})
    case.queue()
    case.channel.queue_bind("q", "once")
    window = {"x-cache-ttl": 1, "x-cache-size": 100, "x-cache-persistence": "disk"}
    change(case, "PUT", "policies/{}/window", {"pattern": "^once$", "apply-to": "exchanges", "definition": window})
    keys = iter(range(10**6))

    def passes_twice():
        key = next(keys)
        for body, sent_key in [("first", key), ("other", f"{key}a"), ("second", key), ("last", f"{key}b")]:
            send(case, body, exchange="once", deduplication_header=sent_key)
        return "second" in list(iter(lambda: take(case)[2], "last"))

    becomes(passes_twice, True)


@pytest.mark.parametrize("mirrored", [False, True])
def test_a_classic_queue_knows_a_key_until_its_message_leaves(case, mirrored):
    if mirrored:
        change(case, "PUT", "policies/{}/ha", {"pattern": "", "definition": {"ha-mode": "all"}})
    case.queue(queue_type="classic", message_deduplication=True, cache_ttl=HOUR)
    for settle in [case.channel.basic_ack, lambda tag: case.channel.basic_reject(tag, requeue=False)]:
        send(case, "first", deduplication_header="k", cache_ttl=HOUR)
        send(case, "while ready", deduplication_header="k")
        method, _, body = take(case, auto_ack=False)
        send(case, "while held", deduplication_header="k")
        settle(method.delivery_tag)
        assert (body, case.depth()) == ("first", 0)
    assert case.queues("messages_deduplicated") == {"q": 4}

    # An import keeps every line.
    send(case, "exported", deduplication_header="k")
    change(case, "POST", "queues/{}/q/import", call(case, "GET", "queues/{}/q/export").read())
    assert bodies(case, 2) == ["exported"] * 2


def test_a_policy_makes_a_classic_queue_learn_the_keys_that_it_has(case):
    case.queue(queue_type="classic")
    send(case, "first", deduplication_header="k")
    change(case, "PUT", "policies/{}/once", {"pattern": "", "definition": {"x-message-deduplication": True}})
    becomes(lambda: case.queues("deduplication_keys"), {"q": 1})
    send(case, "second", deduplication_header="k")
    assert case.depth() == 1


@pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason="a group does not read the keys of messages that it already has")
def test_a_policy_makes_a_mirrored_queue_learn_the_keys_that_it_has(case):
    mirrors = {"ha-mode": "all"}
    change(case, "PUT", "policies/{}/p", {"pattern": "", "definition": mirrors})
    case.queue(queue_type="classic")
    send(case, "first", deduplication_header="k")
    change(case, "PUT", "policies/{}/p", {"pattern": "", "definition": mirrors | {"x-message-deduplication": True}})

    def drops_duplicates():
        send(case, "probe", deduplication_header="probe")
        return case.queues("messages_deduplicated")["q"] > 0

    becomes(drops_duplicates, True)
    send(case, "second", deduplication_header="k")
    if "second" in bodies(case, case.depth()):
        pytest.fail("the queue has two messages with one key")


def test_a_queue_keeps_its_keys_when_it_stops_being_mirrored(case):
    change(case, "PUT", "policies/{}/ha", {"pattern": "", "definition": {"ha-mode": "all"}})
    case.queue(queue_type="classic", message_deduplication=True)
    for body in ["first", "second"]:
        send(case, body, deduplication_header="k")
    change(case, "PUT", "policies/{}/ha", {"pattern": "", "definition": {"ha-mode": "exactly", "ha-params": 1}})
    becomes(lambda: json.load(call(case, "GET", "queues/{}/q")).get("members", []), [])
    becomes(lambda: case.queues("deduplication_keys"), {"q": 1})
    send(case, "third", deduplication_header="k")
    assert (bodies(case, 1), case.depth()) == (["first"], 0)


def test_a_queue_keeps_its_keys_when_it_becomes_mirrored(case):
    window = {"message-deduplication": True, "cache-ttl": HOUR}
    change(case, "PUT", "policies/{}/p", {"pattern": "", "definition": window})
    case.queue(queue_type="classic")
    for key in ["left", "queued"]:
        send(case, key, deduplication_header=key)
    assert take(case)[2] == "left"

    change(case, "PUT", "policies/{}/p", {"pattern": "", "definition": window | {"ha-mode": "all"}})
    becomes(lambda: len(json.load(call(case, "GET", "queues/{}/q")).get("members", [])), 2)
    for key in ["left", "queued", "new"]:
        send(case, key, deduplication_header=key)
    assert (bodies(case, 2), case.depth()) == (["queued", "new"], 0)
