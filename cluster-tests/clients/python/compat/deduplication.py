"""Deduplication as the users of RabbitMQ's plugin set it up."""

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
