"""Checks the queues whose arguments were changed, which the fixtures have since 0.8.0."""

import pika
import pytest
from scenario import Scenario

from released.shop import APP
from released.yard import numbers


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_changed_queue_has_its_messages_and_accepts_its_former_arguments(scenario: Scenario, kind: str) -> None:
    queue = f"changed-{kind}"
    with scenario.connect(**APP | {"virtual_host": "yard"}, heartbeat=0) as connection:
        channel = connection.channel()
        for arguments in [{"x-max-length": 5}, {"x-max-length": 50}, {"x-max-length": 50, "x-message-ttl": 3_600_000}]:
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind, **arguments})
        # Every tenth message has a high priority, which only the quorum queue heeds.
        assert numbers(channel, queue, 10) == ([10, *range(1, 10)] if kind == "quorum" else list(range(1, 11)))

        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="inequivalent arg"):
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind, "x-max-length": 6})
