"""What changes of arguments, removals of policies and imports cost a queue, and what they say about that."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import quote

from harness.api import send
from harness.ctl import run_ctl
from mqtt.case import Case, becomes, equal

from queue_actions.arguments import Table, change, declare, listed
from queue_actions.tools import KINDS, command, ctl, drain, fill

RETRY = {"x-message-ttl": 600_000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}


def importing(case: Case, directory: Path, **sections: list[Table]) -> list[str]:
    """The words of a command that imports these objects into the case's virtual host."""
    file = directory / "definitions.json"
    file.write_text(json.dumps({name: [{"vhost": case.vhost, **one} for one in objects] for name, objects in sections.items()}))
    return ["import_definitions", str(file)]


def policy(name: str, definition: Table, priority: int = 0, pattern: str = "^(classic|quorum)") -> Table:
    return {"name": name, "pattern": pattern, "apply-to": "queues", "priority": priority, "definition": definition}


def operator_policy(name: str, definition: Table) -> Table:
    return {"component": "operator_policy", "name": name, "value": {"pattern": ".", "priority": 0, "definition": definition}}


def filled(case: Case, count: int) -> None:
    for queue in KINDS:
        declare(case, queue, {})
        fill(case, queue, range(count))


def test_messages_with_deadlines_keep_a_route_unless_forced(case: Case) -> None:
    ctl(case, "set_policy", "mirror", "^mirrored", '{"ha-mode": "all"}')
    for target in ["jobs", "other"]:
        case.queue(target, queue_type="classic")
    for queue in [*KINDS, "mirrored"]:
        declare(case, queue, RETRY)
        fill(case, queue, range(4))
        for patch in [dict.fromkeys(RETRY), {"x-dead-letter-routing-key": None}, {"x-dead-letter-routing-key": "absent"}]:
            change(case, queue, patch, fails="would have been dead-lettered, so it needs --force")
        assert "Would drop up to 4 of its messages when they expire" in change(case, queue, dict.fromkeys(RETRY), "--dry-run", "--force")

        change(case, queue, {"x-dead-letter-routing-key": "other", "x-message-ttl": None})
        change(case, queue, dict.fromkeys(RETRY), fails="needs --force")
        equal(drain(case, queue), [0, 1, 2, 3])
        fill(case, queue, [4])
        becomes(lambda queue=queue: "Would drop" in change(case, queue, dict.fromkeys(RETRY), "--dry-run", "--force"), False)
        change(case, queue, dict.fromkeys(RETRY))


def test_a_delivery_limit_that_a_held_message_has_passed_needs_force(case: Case) -> None:
    declare(case, "quorum", {})
    fill(case, "quorum", [1])
    for _ in range(3):
        case.channel.basic_reject(case.channel.basic_get("quorum")[0].delivery_tag)
    assert case.channel.basic_get("quorum")[0]

    change(case, "quorum", {"x-delivery-limit": 2}, fails="delivery limit that messages may have passed")
    assert "passed the new delivery limit" in ctl(case, "set_policy", "few", "^quorum", '{"delivery-limit": 2}', "--preview", fails="needs --force")
    change(case, "quorum", {"x-delivery-limit": 3})


def test_dead_letters_are_promised_only_as_far_as_a_target_takes_them(case: Case) -> None:
    declare(case, "classic-dead", {"x-max-length": 3, "x-overflow": "reject-publish"})
    declare(case, "quorum", {"x-dead-letter-exchange": "amq.fanout"})
    fill(case, "quorum", range(9))

    def effect(*options: str) -> str:
        return change(case, "quorum", {"x-max-length": 1}, "--force", *options)

    assert "which has no route for them. They wait for one." in effect("--dry-run")
    change(case, "quorum", {"x-dead-letter-strategy": "at-most-once"})
    assert "Would drop 8 of its messages, because exchange 'amq.fanout' has no route" in effect("--dry-run")
    case.channel.queue_bind("classic-dead", "amq.fanout")
    assert "Would drop 5 of its messages and dead-letter 3" in effect("--dry-run")
    fill(case, "classic-dead", range(3))
    assert "Would drop 8 of its messages, because the queues behind exchange 'amq.fanout' are full" in effect("--dry-run")

    change(case, "classic-dead", {"x-max-length": None})
    assert "Dead-lettered 8 of its messages" in effect()
    becomes(lambda: case.depth("classic-dead"), 11)


def test_queues_that_change_together_share_the_room_of_their_target(case: Case, tmp_path: Path) -> None:
    case.queue("jobs", queue_type="classic")
    declare(case, "classic-dead", {"x-max-length": 6})
    for queue in KINDS:
        declare(case, queue, RETRY)
        fill(case, queue, range(4))

    queues = [{"name": queue, "arguments": {**RETRY, "x-dead-letter-routing-key": "classic-dead"}} for queue in KINDS]
    words = [*importing(case, tmp_path, queues=queues), "--update-arguments"]
    ctl(case, *words, fails="would have been dead-lettered")
    change(case, "classic-dead", {"x-max-length": 8})
    ctl(case, *words)


def test_room_that_a_target_gets_in_the_same_import_is_not_promised(case: Case, tmp_path: Path) -> None:
    """The source may apply its limit before the target has applied its own."""
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "classic-dead"}
    declare(case, "classic-dead", {"x-max-length": 3})
    declare(case, "quorum", route)
    fill(case, "quorum", range(9))

    queues = [{"name": "quorum", "arguments": {**route, "x-max-length": 1}}, {"name": "classic-dead", "arguments": {"x-max-length": 8}}]
    words = [*importing(case, tmp_path, queues=queues), "--update-arguments", "--dry-run", "--force"]
    assert "whose queues have room for 3" in ctl(case, *words)
    change(case, "classic-dead", {"x-max-length": 8})
    assert "dead-letter 8 of its messages" in ctl(case, *words)


def test_a_change_says_when_at_least_once_is_not_in_force(case: Case) -> None:
    declare(case, "quorum", {})
    assert "has no effect without" in change(case, "quorum", {"x-dead-letter-strategy": "at-least-once"})
    assert "least-once" not in change(case, "quorum", {"x-dead-letter-exchange": "amq.fanout"})
    change(case, "quorum", {"x-overflow": "reject-publish"})
    assert "no longer count towards the length limits" in change(case, "quorum", {"x-overflow": None})


def test_clearing_a_policy_has_a_preview(case: Case) -> None:
    for kind in ["policy", "operator_policy"]:
        ctl(case, f"set_{kind}", "roomy", ".", '{"max-length": 50}', "--priority", "1")
        ctl(case, f"set_{kind}", "tight", ".", '{"max-length": 2}')
    for queue, count in [("classic", 5), ("quorum", 9)]:
        declare(case, queue, {})
        fill(case, queue, range(count))

    for kind in ["policy", "operator_policy"]:
        rows: list[dict[str, Any]] = json.loads(ctl(case, f"clear_{kind}", "roomy", "--preview", "--formatter", "json", fails="needs --force"))
        equal([(row["name"], row["loses_policy"], row["dropped"]) for row in rows], [("quorum", "roomy", 7), ("classic", "roomy", 3)])
        ctl(case, f"clear_{kind}", "absent", "--preview", fails="does not exist")
    equal([case.depth(queue) for queue in KINDS], [5, 9])

    ctl(case, "clear_policy", "roomy", "--force")
    becomes(lambda: [case.depth(queue) for queue in KINDS], [2, 2])


def test_changes_of_policies_through_different_nodes_see_each_other(case: Case) -> None:
    def request(number: int, method: str, name: str, body: Table | None = None) -> int:
        port = case.nodes[number % len(case.nodes)]["http"]
        return send(port, method, f"policies/{quote(case.vhost, safe='')}/{name}", body).status

    filled(case, 9)
    roomy = policy("", {"max-length": 50}, 1)
    with ThreadPoolExecutor(30) as pool:
        equal(set(pool.map(lambda number: request(number, "PUT", f"roomy-{number}", roomy), range(30))), {201})
        equal(request(0, "PUT", "tight", policy("", {"max-length": 2})), 201)

        # A roomy policy can be removed only while another roomy policy still outranks the tight policy.
        statuses = pool.map(lambda number: request(number, "DELETE", f"roomy-{number}"), range(30))
        equal(sorted(statuses), [204] * 29 + [409])
    equal([drain(case, queue) for queue in KINDS], [list(range(9))] * 2)


def test_an_import_sets_policies_and_arguments_in_one_step(case: Case, tmp_path: Path) -> None:
    filled(case, 9)
    queues = [{"name": queue, "arguments": {"x-overflow": "reject-publish"}} for queue in KINDS]
    ctl(case, *importing(case, tmp_path, policies=[policy("cap", {"max-length": 2})], queues=queues), "--update-arguments")
    equal([(listed(case, queue), case.depth(queue)) for queue in KINDS], [({"x-overflow": "reject-publish"}, 9)] * 2)


def test_a_plain_import_sets_all_policies_in_one_step(case: Case, tmp_path: Path) -> None:
    filled(case, 9)
    # These policies would fill more than one of the batches in which an import writes its other objects.
    others = [policy(f"other-{number}", {"max-length": 1}, pattern="^other") for number in range(600)]
    policies = [policy("cap", {"max-length": 2}), *others, policy("roomy", {"max-length": 50}, 1)]
    ctl(case, *importing(case, tmp_path, policies=policies))
    parameters = [operator_policy("refuse", {"overflow": "reject-publish"})]
    ctl(case, *importing(case, tmp_path, policies=[policy("roomy", {"max-length": 3}, 1)], parameters=parameters))

    for queue in KINDS:
        # A change of arguments returns only once the queue has its latest settings.
        change(case, queue, {"x-message-ttl": 600_000})
        equal(case.depth(queue), 9)


def test_policies_that_exceed_one_step_are_refused_whole(case: Case, tmp_path: Path) -> None:
    def large(name: str) -> Table:
        return policy(name, {"federation-upstream": "-" * 60_000}, pattern=f"^{name}$")

    def stored() -> int:
        return len(ctl(case, "list_policies", "--no-table-headers").splitlines())

    queues = [f"classic-{number}" for number in range(80)]
    for queue in queues:
        declare(case, queue, {})
    unused = [large(f"unused-{number}") for number in range(80)]
    words = importing(case, tmp_path, policies=[*unused, *map(large, queues)])
    for options in ["--dry-run"], ["--force"]:
        ctl(case, *words, *options, fails="80 policies of existing queues")
    equal(stored(), 0)

    # Policies that concern no queue take no room in the step, and neither do unchanged ones.
    for count in 40, 80:
        ctl(case, *importing(case, tmp_path, policies=[*unused, *map(large, queues[:count])]))
        equal(stored(), 80 + count)


def test_an_imported_limit_waits_for_its_dead_letter_route_and_is_reported(case: Case, tmp_path: Path) -> None:
    filled(case, 5)
    words = importing(
        case,
        tmp_path,
        policies=[policy("cap", {"max-length": 2, "dead-letter-exchange": "dead"})],
        exchanges=[{"name": "dead", "type": "fanout"}],
        queues=[{"name": "dead"}],
        bindings=[{"source": "dead", "destination": "dead", "destination_type": "queue"}],
    )
    equal(ctl(case, *words, "--force", "--dry-run").count("Would dead-letter 3 of its messages to exchange 'dead'."), 2)
    done = run_ctl(command(case, *words, "--force"))
    equal(done.stderr.count("Dead-lettered 3 of its messages"), 2)
    becomes(lambda: case.depth("dead"), 6)


def test_a_dead_letter_route_is_followed_through_other_exchanges(case: Case, tmp_path: Path) -> None:
    filled(case, 5)
    alternate = {**policy("alternate", {"alternate-exchange": "third"}, pattern="^second"), "apply-to": "exchanges"}
    words = importing(
        case,
        tmp_path,
        policies=[policy("cap", {"max-length": 2, "dead-letter-exchange": "first"}), alternate],
        exchanges=[{"name": name, "type": "fanout"} for name in ["first", "second", "third"]],
        queues=[{"name": "dead"}],
        bindings=[
            {"source": "third", "destination": "dead", "destination_type": "queue"},
            {"source": "first", "destination": "second", "destination_type": "exchange"},
        ],
    )
    ctl(case, *words, "--force")
    becomes(lambda: case.depth("dead"), 6)


def test_a_new_queue_takes_no_message_under_the_old_policies(case: Case, tmp_path: Path) -> None:
    filled(case, 1)
    ctl(case, "set_policy", "all", ".", '{"max-length": 2}')
    words = importing(
        case,
        tmp_path,
        policies=[policy("all", {"max-length": 50, "dead-letter-exchange": "amq.fanout"}, pattern=".")],
        queues=[{"name": "new"}],
        bindings=[{"source": "amq.direct", "destination": "new", "destination_type": "queue"}],
    )
    ctl(case, *words)
    fill(case, "new", range(9))
    equal(drain(case, "new"), list(range(9)))


def test_a_new_queue_on_a_dead_letter_route_has_its_own_policy_from_the_start(case: Case, tmp_path: Path) -> None:
    filled(case, 1)
    ctl(case, "set_policy", "all", ".", '{"max-length": 2}')
    words = importing(
        case,
        tmp_path,
        policies=[policy("cap", {"max-length": 1, "dead-letter-exchange": "amq.direct"}, 1), policy("own", {"max-length": 50}, 1, "^new")],
        queues=[{"name": "new"}],
        bindings=[{"source": "amq.direct", "destination": "new", "destination_type": "queue"}],
    )
    ctl(case, *words)
    fill(case, "new", range(9))
    equal(drain(case, "new"), list(range(9)))


def test_a_binding_that_dead_letters_need_comes_together_with_its_queues_policy(case: Case, tmp_path: Path) -> None:
    filled(case, 5)
    ctl(case, "set_policy", "all", ".", '{"max-length": 6}')
    cap = policy("cap", {"max-length": 1, "dead-letter-exchange": "amq.fanout"}, 1)
    bindings = [{"source": "amq.fanout", "destination": "new", "destination_type": kind} for kind in ["queue", "neither"]]
    sections = {"policies": [cap, policy("all", {"max-length": 50}, pattern=".")], "queues": [{"name": "new"}]}

    ctl(case, *importing(case, tmp_path, **sections, bindings=bindings), fails="is neither")
    assert "new" not in case.queues("messages")
    done = run_ctl(command(case, *importing(case, tmp_path, **sections, bindings=bindings[:1]), "--force"))
    equal(done.stderr.count("Dead-lettered 4 of its messages"), 2)
    becomes(lambda: case.depth("new"), 8)


def test_a_forced_import_names_its_losses(case: Case, tmp_path: Path) -> None:
    filled(case, 5)
    words = importing(case, tmp_path, policies=[policy("cap", {"max-length": 2})])
    ctl(case, *words, fails="Would drop 3 of its messages")
    notices = json.loads(ctl(case, *words, "--force", "--formatter", "json"))["notices"]
    equal([notice.endswith("Dropped 3 of its messages.") for notice in notices], [True, True])
    becomes(lambda: [case.depth(queue) for queue in KINDS], [2, 2])


def test_a_refused_import_of_arguments_changes_nothing(case: Case, tmp_path: Path) -> None:
    filled(case, 5)
    harmless = {"name": "classic", "arguments": {"x-message-ttl": 600_000}}
    policies = [policy("cap", {"max-length": 2}, pattern="^quorum")]
    invalid = [{"source": "amq.fanout", "destination": "classic", "destination_type": "neither"}]
    for sections, reason in [
        ({"queues": [harmless, {"name": "new"}, {"name": "quorum", "arguments": {"x-message-ttl": 1}}]}, "needs --force"),
        ({"queues": [harmless, {"name": "new"}], "bindings": invalid}, "is neither"),
    ]:
        ctl(case, *importing(case, tmp_path, policies=policies, **sections), "--update-arguments", fails=reason)
        equal((case.queues("messages"), listed(case, "classic"), ctl(case, "list_policies")), ({"classic": 5, "quorum": 5}, {}, ""))
