"""Checks the initial offset, the shovel's position and the PBKDF2 hash that the fixtures have since 0.9.0."""

import json

from harness.ctl import run_ctl
from scenario import Scenario

from released.depot import take
from released.shop import APP, WAIT, body_of

INITIAL_OFFSET = 5000


def test_a_stream_keeps_its_offsets_and_its_shovel_goes_on(scenario: Scenario, from_data: bool) -> None:
    with scenario.connect(**APP | {"virtual_host": "yard"}, heartbeat=0) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        # The shovel forwards this message last, so any repeat arrives before it.
        channel.basic_publish("", "tape", body_of(11))

        # A backup has no positions, so a restored shovel starts at the first message.
        expected = [*range(1, 11)] * (1 if from_data else 2) + [11]
        played = [body for _, _, body in take(channel, "played", len(expected))]
        assert sorted(played) == sorted(map(body_of, expected))

        channel.basic_qos(prefetch_count=11)
        deliveries = channel.consume("tape", arguments={"x-stream-offset": "first"}, inactivity_timeout=WAIT)
        for i in range(11):
            _, properties, body = next(deliveries)
            assert (properties.headers["x-stream-offset"], body) == (INITIAL_OFFSET + i, body_of(i + 1))


def test_a_pbkdf2_hash_admits_only_its_password(scenario: Scenario) -> None:
    node = json.loads(scenario.options.nodes)[0]
    authenticate = [*node["warren"], "ctl", "-n", node["name"], "authenticate_user", "slow"]
    run_ctl(authenticate, "slow-secret")
    assert run_ctl(authenticate, "another-secret", status=None).returncode != 0
