"""Checks the deferred message that the fixtures have since 0.9.0."""

from amqp10.deferral import TOKEN, claim
from amqp10.raw import Raw
from harness.wait import eventually
from scenario import Scenario

from released.depot import depth
from released.shop import WAIT, body_of


def test_a_deferred_message_waits_until_its_token_claims_it(scenario: Scenario) -> None:
    channel = scenario.connect().channel()
    eventually(lambda: depth(channel, "parked") >= 2, WAIT)
    assert depth(channel, "parked") == 2

    raw = Raw(scenario.ports[0])
    with raw.socket:
        raw.login("/")
        raw.begin()
        link = raw.receiver("/queues/parked")
        raw.flow(handle=link, count=0, credit=3, properties=claim("order-1"))
        messages = [raw.message(link) for _ in range(3)]
    assert [bytes(message.body) for message in messages] == [body_of(i) for i in (1, 2, 3)]
    assert messages[0].annotations[TOKEN] == "order-1"
