"""Deferral tokens: claiming the messages that a consumer has requeued with a delivery time."""

import time

from harness.ctl import run_ctl
from proton import UNDESCRIBED, Array, Data, symbol, timestamp

from amqp10.case import becomes, both_hosts, equal

TOKENS = symbol("rabbitmq:deferral-tokens")
TOKEN = symbol("x-opt-deferral-token")


def claim(*tokens, kind=Data.STRING):
    return {TOKENS: Array(UNDESCRIBED, kind, *tokens)}


def defer(raw, first, last, token):
    later = timestamp(int(time.time() + 3600) * 1000)
    raw.settle(first, last, outcome="modified", annotations={TOKEN: token, symbol("x-opt-delivery-time"): later})


def offers_tokens(raw, address):
    offered = raw.expect("attach", handle=raw.attach(True, address)).offered
    return TOKENS in getattr(offered, "elements", [offered])


def deferred_two(case, token="job"):
    """A client, and its link without credit to a queue with the messages 0 and 1 deferred, and 2 and 3 ready."""
    raw = case.raw()
    link = raw.receiver(case.queue(messages=4, queue_type="quorum"), 2)
    raw.bodies(link, 2)
    defer(raw, 0, 1, token)
    equal(raw.echo(link, count=2, credit=0).available, 2)
    return raw, link


def test_only_quorum_queues_offer_tokens(case):
    raw = case.raw()
    kinds = ["quorum", "classic", "stream"]
    equal([offers_tokens(raw, case.queue(kind, queue_type=kind)) for kind in kinds], [True, False, False])

    link = raw.receiver(case.queue(messages=1, queue_type="classic"))
    raw.flow(handle=link, count=0, credit=1, properties=claim("job"))
    equal(raw.bodies(link, 1), [0])


def test_a_claim_precedes_the_backlog_and_lasts_until_its_link_detaches(case):
    token = "é" * 128
    raw, link = deferred_two(case, token)
    raw.flow(handle=link, count=2, credit=1, properties=claim("unknown", token))
    first = raw.message(link)
    equal((bytes(first.body), first.annotations[TOKEN]), (b"0", token))
    raw.settle(2)

    # This claim does not wait for the link's attach reply.
    other = case.raw(2)
    second = other.attach(True, "/queues/q")
    other.flow(handle=second, credit=1, properties=claim(token))
    equal(other.bodies(second, 1), [2])

    raw.detach(link)
    becomes(lambda: "consumers\n1" in case.ctl("list_queues", "-p", case.vhost, "consumers"), True)
    other.flow(handle=second, count=1, credit=5, drain=True, properties=claim(token))
    equal(other.bodies(second, 2), [1, 3])
    equal(other.expect("flow", handle=second, drain=True).credit, 0)


def test_a_burst_of_claims_is_slowed_and_not_refused(case):
    raw, link = deferred_two(case)
    for burst in range(40):
        raw.flow(handle=link, properties=claim(*(f"{burst}.{number}" for number in range(256))))
    raw.flow(handle=link, count=2, credit=2, properties=claim("job"))
    equal(raw.bodies(link, 2), [0, 1])


def test_invalid_tokens_are_refused_and_lose_nothing(case):
    address, raw = case.queue(messages=1, queue_type="quorum"), case.raw()
    for wrong in [claim(*["a"] * 257), claim("a" * 257), claim(symbol("a"), kind=Data.SYMBOL), {TOKENS: 7}]:
        link = raw.receiver(address)
        raw.flow(handle=link, credit=0, properties=wrong)
        equal(raw.condition("detach", handle=link), "invalid-field")

    for wrong in ["a" * 257, b"a"]:
        raw = case.raw()
        equal(raw.bodies(raw.receiver(address, 1), 1), [0])
        defer(raw, 0, 0, wrong)
        equal(raw.condition("end"), "invalid-field")
    becomes(case.depth, 1)


@both_hosts
def test_a_classic_queue_ignores_an_invalid_token(case):
    raw = case.raw()
    link = raw.receiver(case.queue(messages=1, queue_type="classic"), 2)
    equal(raw.bodies(link, 1), [0])
    defer(raw, 0, 0, 7)
    equal(raw.bodies(link, 1), [0])


def test_a_restored_message_keeps_its_token(case, tmp_path):
    deferred_two(case)
    messages = ["messages" if word == "ctl" else word for word in case.nodes[0]["ctl"]]
    run_ctl(messages, "export", "-p", case.vhost, "q", str(tmp_path / "q.jsonl"))
    address = case.queue("copy", queue_type="quorum")
    run_ctl(messages, "import", "-p", case.vhost, "copy", str(tmp_path / "q.jsonl"))

    raw = case.raw()
    link = raw.receiver(address)
    raw.flow(handle=link, count=0, credit=3, properties=claim("job"))
    equal(raw.bodies(link, 3), [0, 1, 2])
