"""Checks the jobs and the waiting results of a queue with atomic commits, which the fixtures have since 0.7.0."""

import json

from harness.ctl import run_ctl
from scenario import Scenario

from released.depot import take
from released.shop import APP
from released.yard import numbers


def test_waiting_results_arrive_in_order_once_their_target_has_room(scenario: Scenario, from_data: bool) -> None:
    node = json.loads(scenario.options.nodes)[0]
    run_ctl(node["warren"], "ctl", "-q", "-n", node["name"], "clear_policy", "-p", "yard", "slot")

    # A backup has the waiting results since 0.8.0.
    results = list(range(1, 20, 2)) if from_data or scenario.options.release != "7eb3187" else [1, 3]
    with scenario.connect(**APP | {"virtual_host": "yard"}, heartbeat=0) as connection:
        channel = connection.channel()
        assert numbers(channel, "slot", len(results)) == results
        assert [body for _, _, body in take(channel, "stage", 2)] == [b"11,", b"12,"]
