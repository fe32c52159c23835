"""Checks what the site `east` of the standby's fixture serves once it is promoted."""

import pytest
from harness.wait import eventually
from scenario import consume_within

from released.depot import depth
from released.shop import WAIT, body_of


@pytest.mark.parametrize("last", [20, 25])
def test_the_queue_and_the_stream_end_with(scenario, last):
    channel = scenario.connect().channel()
    eventually(lambda: depth(channel, "ledger") >= last - 1, WAIT)
    assert depth(channel, "ledger") == last - 1
    _, got = consume_within(channel, "ledger", last - 1, WAIT)
    assert [body == body_of(i) * 3000 for i, (_, _, body) in enumerate(got, 2)] == [True] * (last - 1)

    # The new message shows that the stream has nothing after the last old one.
    reader = scenario.connect().channel()
    reader.confirm_delivery()
    reader.basic_publish("", "journal", b"new")
    reader.basic_qos(prefetch_count=last + 1)
    deliveries = reader.consume("journal", arguments={"x-stream-offset": "first"}, inactivity_timeout=WAIT)
    expected = [*(body_of(i) * 3000 for i in range(1, last + 1)), b"new"]
    assert [next(deliveries)[2] == body for body in expected] == [True] * (last + 1)
