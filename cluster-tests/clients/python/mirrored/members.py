"""The policy chooses the members, and the commands for replicas work on them."""

import json
from collections import Counter

from gates.clients import bodies, take
from mqtt.case import Case, becomes, equal

from mirrored.admin import NODES, await_members, failure, set_policy, view


def test_members_follow_the_policy(case: Case) -> None:
    set_policy(case, "nodes", ha_params=NODES[1:2])
    case.queue(messages=3)
    equal(view(case)["members"], NODES[1:2])
    set_policy(case, "exactly", ha_params=2, ha_sync_mode="manual", ha_promote_on_failure="when-synced")
    await_members(case, NODES)
    equal(len(case.rows("quorum_status", "-p", case.vhost, "q")), 3)
    case.ctl("transfer_leadership", "-p", case.vhost, "q", NODES[0])
    becomes(lambda: view(case)["leader"], NODES[0])
    set_policy(case, "nodes", ha_params=NODES[2:])
    await_members(case, NODES[2:])
    case.ctl("set_operator_policy", "-p", case.vhost, "more", ".*", '{"ha-mode": "all"}')
    await_members(case, NODES)
    equal(bodies(case, 3), ["0", "1", "2"])


def test_a_new_leader_marks_no_waiting_message_and_keeps_their_order(case: Case) -> None:
    set_policy(case)
    case.queue(messages=3)
    await_members(case, NODES)
    assert not take(case)[0].redelivered
    successor = next(node for node in NODES if node != view(case)["leader"])
    case.ctl("transfer_leadership", "-p", case.vhost, "q", successor)
    becomes(lambda: view(case)["leader"], successor)
    case.channel.basic_publish("", "q", "3")
    got = [take(case) for _ in range(3)]
    equal([(int(body), method.redelivered) for method, _, body in got], [(1, False), (2, False), (3, False)])


def test_leaders_are_rebalanced(case: Case) -> None:
    set_policy(case)
    for name in "abc":
        case.queue(name)
    case.ctl("rebalance", "classic", "--vhost-pattern", case.vhost)
    # A queue lists no leader while it changes hands, and None cannot be sorted.
    becomes(lambda: Counter(case.queues("leader").values()), Counter(NODES))


def test_keys_that_do_not_go_together_are_refused(case: Case) -> None:
    for definition, words in [
        ({"ha-mode": "some"}, "not a valid ha-mode"),
        ({"ha-mode": "all", "ha-params": 2}, "no ha-params"),
        ({"ha-mode": "exactly"}, "positive integer"),
        ({"ha-mode": "exactly", "ha-params": 0}, "positive integer"),
        ({"ha-mode": "nodes", "ha-params": [1]}, "node names"),
        ({"ha-sync-mode": "automatic"}, "needs ha-mode"),
    ]:
        assert words in failure(case, "set_policy", "-p", case.vhost, "ha", ".*", json.dumps(definition)), definition
