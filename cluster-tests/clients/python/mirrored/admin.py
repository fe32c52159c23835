"""What the cases do as an operator."""

import json
from typing import Any

from gates.clients import http
from harness.ctl import run_ctl
from harness.wait import eventually
from mqtt.case import Case

NODES = ["w1@localhost", "w2@localhost", "w3@localhost"]


def set_policy(case: Case, mode: str = "all", pattern: str = ".*", **keys: Any) -> None:
    definition = {"ha-mode": mode, **{key.replace("_", "-"): value for key, value in keys.items()}}
    case.ctl("set_policy", "-p", case.vhost, "ha", pattern, json.dumps(definition), node=0)


def view(case: Case, queue: str = "q") -> dict[str, Any]:
    return http(case, "queues/{}/" + queue)


def await_members(case: Case, members: list[str], queue: str = "q") -> None:
    def is_done() -> bool:
        now = view(case, queue)
        followers = len(now.get("synchronised_slave_nodes", []))
        return sorted(now.get("members", [])) == members and not now.get("conversion") and followers == len(members[1:])

    assert eventually(is_done, 90), view(case, queue)


def mirror(case: Case) -> None:
    set_policy(case, pattern="^q$")
    await_members(case, NODES)


def unmirror(case: Case) -> None:
    case.ctl("clear_policy", "-p", case.vhost, "ha")
    await_members(case, [])


def failure(case: Case, *command: str, node: int = 0) -> str:
    """What a command that has to fail says."""
    ran = run_ctl(case.nodes[node]["ctl"], *command, status=None)
    assert ran.returncode != 0, ran.stdout
    return ran.stdout + ran.stderr
