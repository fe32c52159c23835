"""Checks the queues whose only replica was moved, which the fixtures have since 0.6.0."""

import pytest
from scenario import Scenario

from released.shop import APP
from released.yard import numbers


@pytest.mark.parametrize("queue", [f"moved-{index}" for index in range(6)])
def test_a_moved_replica_has_its_messages_and_takes_more(scenario: Scenario, queue: str) -> None:
    with scenario.connect(**APP | {"virtual_host": "yard"}, heartbeat=0) as connection:
        channel = connection.channel()
        assert numbers(channel, queue, 6) == list(range(1, 7))

        channel.confirm_delivery()
        channel.basic_publish("", queue, b"new")
        assert channel.basic_get(queue, auto_ack=True)[2] == b"new"
