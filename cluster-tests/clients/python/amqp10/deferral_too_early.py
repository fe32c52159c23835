"""Deferral tokens in a cluster whose machine version does not allow them yet."""

from amqp10.case import equal
from amqp10.deferral import claim, deferred_two, offers_tokens


def test_a_token_only_delays_and_a_claim_ends_its_link(case):
    raw, link = deferred_two(case)
    equal(offers_tokens(raw, "/queues/q"), False)

    raw.flow(handle=link, count=2, credit=0, properties=claim("job"))
    error = raw.expect("detach", handle=link).error
    equal(error.condition, "amqp:precondition-failed")
    assert "machine version 9" in error.description
    equal(case.depth(), 2)


def test_a_token_may_have_any_value(case):
    deferred_two(case, token=7)
