"""Changing the arguments of running queues."""

import json
from pathlib import Path
from typing import Any

import pytest
from mqtt.case import Case, becomes, equal
from pika.exceptions import ChannelClosedByBroker

from queue_actions.tools import PROTECTED, api, await_log, ctl, drain, fill

Table = dict[str, Any]

SHARED = {
    "x-expires": 600_000,
    "x-message-ttl": 600_000,
    "x-dead-letter-exchange": "amq.direct",
    "x-dead-letter-routing-key": "dead",
    "x-dead-letter-strategy": "at-most-once",
    "x-max-length": 7,
    "x-max-length-bytes": 700,
    "x-overflow": "reject-publish-dlx",
    "x-consumer-timeout": 600_000,
    "x-message-deduplication": True,
    "x-cache-size": 9,
}
CHANGEABLE: dict[str, Table] = {
    "classic": {**SHARED, "x-queue-mode": "lazy", "x-queue-version": 2},
    "mirrored": SHARED,
    "quorum": {
        **SHARED,
        "x-quorum-target-group-size": 3,
        "x-member-placement-tag": "zone",
        "x-delivery-limit": 4,
        "x-delayed-retry-type": "all",
        "x-delayed-retry-min": 10,
        "x-delayed-retry-max": 20,
        "x-consumer-disconnected-timeout": 5000,
        "x-cache-ttl": 1000,
        "x-delivery-rate": 1000,
        "x-delivery-rate-period": 10,
        "x-atomic-commit": True,
        "x-max-in-memory-length": 1,
        "x-max-in-memory-bytes": 1,
    },
    "stream": {"x-max-age": "1h", "x-max-length-bytes": 9000, "x-stream-max-segment-size-bytes": 900, "x-stream-filter-size-bytes": 32},
}


def declare(case: Case, queue: str, arguments: Table) -> None:
    """A queue's name begins with its type."""
    kind = queue.partition("-")[0].replace("mirrored", "classic")
    with case.channel.connection.channel() as channel:
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind, **arguments})


def change(case: Case, queue: str, patch: Table, *options: str, fails: str = "") -> str:
    return ctl(case, "set_arguments", queue, json.dumps(patch), *options, fails=fails)


def listed(case: Case, queue: str) -> Table:
    return {name: value for name, value in api(case, "GET", queue)["arguments"].items() if name != "x-queue-type"}


def test_every_type_takes_and_loses_all_its_changeable_arguments(case: Case) -> None:
    ctl(case, "set_policy", "mirror", "^mirrored", '{"ha-mode": "all"}')
    for queue, arguments in CHANGEABLE.items():
        declare(case, queue, {})
        declare(case, f"{queue}-twin", arguments)
        fill(case, queue, range(3))
        api(case, "PATCH", f"{queue}/arguments?force=true", **arguments)
        equal(api(case, "GET", queue)["arguments"], api(case, "GET", f"{queue}-twin")["arguments"])
        declare(case, queue, arguments)
        declare(case, queue, {})

        api(case, "PATCH", f"{queue}/arguments?force=true", **dict.fromkeys(arguments))
        fill(case, queue, range(3, 10))
        equal((listed(case, queue), case.depth(queue)), ({}, 10))


def test_a_new_limit_ttl_and_dead_letter_route_are_in_force_at_once(case: Case) -> None:
    ctl(case, "set_policy", "mirror", "^mirrored", '{"ha-mode": "all"}')
    case.queue("dead", queue_type="classic")
    for queue in ["classic", "mirrored", "quorum"]:
        declare(case, queue, {"x-max-length": 9, "x-dead-letter-exchange": "nowhere"})
        fill(case, queue, range(5))
        patch = {"x-max-length": 3, "x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        assert "Would dead-letter 2 of its messages" in change(case, queue, patch, "--dry-run", fails="needs --force")
        change(case, queue, patch, fails="needs --force")
        equal(case.depth(queue), 5)

        change(case, queue, patch, "--force")
        equal(drain(case, queue), [2, 3, 4])
        fill(case, queue, [5])
        becomes(lambda: case.depth("dead"), 3)
        equal(drain(case, "dead"), [0, 1, 5])


def test_a_stricter_limit_must_have_room_for_unacknowledged_messages(case: Case) -> None:
    for queue in ["classic", "quorum"]:
        declare(case, queue, {})
        fill(case, queue, range(3))
        for _ in range(3):
            case.channel.basic_get(queue)

        for limit in ["x-max-length", "x-max-length-bytes"]:
            assert "needs --force" in api(case, "PATCH", f"{queue}/arguments", 400, **{limit: 2})["reason"]
        api(case, "PATCH", f"{queue}/arguments", **{"x-max-length": 3})


def test_waiting_dead_letters_keep_their_guarantee_unless_forced(case: Case) -> None:
    at_least_once = {"x-dead-letter-exchange": "nowhere", "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
    declare(case, "quorum", {"x-message-ttl": 1, **at_least_once})
    fill(case, "quorum", range(3))
    becomes(lambda: case.queues("messages_dlx")["quorum"], 3)
    for name in at_least_once:
        assert "may drop waiting dead letters" in api(case, "PATCH", "quorum/arguments", 400, **dict.fromkeys([name]))["reason"]
    assert "Would drop the waiting dead letters" in change(case, "quorum", {"x-overflow": None}, "--dry-run", "--force")

    case.queue("dead", queue_type="classic")
    change(case, "quorum", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
    becomes(lambda: (case.depth("dead"), case.queues("messages_dlx")["quorum"]), (3, 0))
    change(case, "quorum", {"x-overflow": None})


def test_a_declare_must_match_one_whole_set_and_consumers_stay(case: Case) -> None:
    old = {"x-message-ttl": 30000, "x-max-length": 1000}
    patch = {"x-message-ttl": 60000, "x-max-length": None}
    declare(case, "quorum", old)
    case.channel.queue_bind("quorum", "amq.fanout")
    deliveries = case.pika(1).consume("quorum", inactivity_timeout=0.05)
    next(deliveries)

    lines = ["x-max-length: 1000 -> none", "x-message-ttl: 30000 -> 60000 (waiting messages keep their deadlines)"]
    equal(sorted(change(case, "quorum", patch).splitlines()), ["Declares with the previous arguments still succeed.", *lines])
    equal(change(case, "quorum", patch), "The queue has these arguments already.")
    declare(case, "quorum", old)
    equal(listed(case, "quorum"), {"x-message-ttl": 60000})
    equal(case.queues("former_arguments")["quorum"], [{"x-queue-type": "quorum", **old}])
    with pytest.raises(ChannelClosedByBroker, match="inequivalent arg 'x-message-ttl'.*current is the value '60000' of type 'long'\""):
        declare(case, "quorum", {"x-message-ttl": 30000})
    await_log(case, "channel closed with an error", "set_arguments`")
    case.channel.basic_publish("amq.fanout", "", "bound")
    equal(next(body for _, _, body in deliveries if body), b"bound")

    ctl(case, "forget_arguments", "quorum")
    with pytest.raises(ChannelClosedByBroker, match="406"):
        declare(case, "quorum", old)


def test_a_refusal_gives_its_reason_and_changes_nothing(case: Case) -> None:
    declare(case, "classic", {})
    ctl(case, "set_policy", "keep", "^classic", PROTECTED)
    for name, value, reason in [
        ("x-queue-type", "quorum", "'x-queue-type' is not among"),
        ("x-max-priority", 5, "'x-max-priority' is not among"),
        ("x-mesage-ttl", 5, "'x-mesage-ttl' is not among"),
        ("x-delivery-limit", 5, "invalid arg 'x-delivery-limit'"),
        ("x-max-length", -1, "value_negative"),
        ("x-consumer-timeout", "5", "x-consumer-timeout has no effect"),
        ("x-dead-letter-routing-key", "k", "routing_key_but_no_dlx_defined"),
        ("x-expires", 60000, "the policy 'keep' protects"),
    ]:
        assert reason in api(case, "PATCH", "classic/arguments?force=true", 400, **{"x-message-ttl": 1, name: value})["reason"]
    assert "'dry-run'" in api(case, "PATCH", "classic/arguments?dry-run=true", 400, **{"x-message-ttl": 1})["reason"]
    equal((listed(case, "classic"), api(case, "GET", "classic")["former_arguments"]), ({}, []))
    ctl(case, "clear_policy", "keep")

    case.channel.queue_declare("own", exclusive=True)
    change(case, "own", {"x-message-ttl": 1}, fails="it is exclusive")


def test_a_user_needs_permissions_and_is_recorded(case: Case) -> None:
    declare(case, "classic", {"x-max-length": 1})
    case.ctl("add_user", "tuner", "tuner")
    case.ctl("set_user_tags", "tuner", "management")
    for missing in ["configure", "read", "write"]:
        case.permit("tuner", **{missing: "^$"})
        api(case, "PATCH", "classic/arguments", 401, "tuner", **{"x-dead-letter-exchange": "amq.fanout"})

    ctl(case, "set_operator_policy", "cap", "^classic", '{"max-length": 2}')
    outcome = api(case, "PATCH", "classic/arguments", 200, "tuner", **{"x-max-length": 5})
    equal(outcome["changes"][0]["overridden_by"], {"policy": "cap", "value": 2})
    fill(case, "classic", range(5))
    equal(case.depth("classic"), 2)

    def recorded() -> list[tuple[Table, Table]]:
        entries = case.rows("list_history", "--user", "tuner", "--category", "topology", "details")
        return [(entry["details"]["from"], entry["details"]["to"]) for entry in entries]

    becomes(recorded, [({"x-max-length": 1}, {"x-max-length": 5})])


def test_an_import_changes_queues_only_if_asked_and_checks_them_all_first(case: Case, tmp_path: Path) -> None:
    old = {"x-max-length": 5}
    wanted = {"classic": {"x-message-ttl": 9000}, "quorum": {"x-expires": 900_000}}
    for queue in wanted:
        declare(case, queue, old)
    file = tmp_path / "definitions.json"
    file.write_text(json.dumps({"queues": [{"vhost": case.vhost, "name": name, "arguments": table} for name, table in wanted.items()]}))
    update = ["import_definitions", str(file), "--update-arguments"]

    ctl(case, "import_definitions", str(file))
    assert "x-max-length: 5 -> none" in ctl(case, *update, "--dry-run", fails="needs --force")
    ctl(case, *update, fails="adds or lowers 'x-expires'")
    equal([listed(case, queue) for queue in wanted], [old, old])

    ctl(case, *update, "--force")
    equal({queue: listed(case, queue) for queue in wanted}, wanted)
    equal(ctl(case, *update), "")
