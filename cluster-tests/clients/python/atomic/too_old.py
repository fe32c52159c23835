"""A node that lacks the flag warren_0.7.0, and is held at machine version 7."""

import json
from pathlib import Path

from gates.clients import refused
from harness.ctl import run_ctl
from mqtt.case import Case, equal
from pika.adapters.blocking_connection import BlockingChannel

DEFINITION = {"atomic-commit": True}


def assert_refused_everywhere(case: Case, definitions: Path, reason: str) -> None:
    arguments = {"x-queue-type": "quorum", "x-atomic-commit": True}
    refused(case, 406, reason, BlockingChannel.queue_declare, "jobs", durable=True, arguments=arguments)

    set_policy = ["set_policy", "-p", case.vhost, "once", "jobs", json.dumps(DEFINITION)]
    for command in [set_policy, ["import_definitions", definitions]]:
        ended = run_ctl(case.nodes[0]["ctl"], *command, status=None)
        assert ended.returncode != 0 and reason in ended.stderr, ended
    equal(case.rows("list_policies", "-p", case.vhost), [])


def test_the_setting_needs_the_flag_and_then_the_machine_version(case: Case, tmp_path: Path) -> None:
    policy = {"vhost": case.vhost, "name": "once", "pattern": "jobs", "definition": DEFINITION}
    definitions = tmp_path / "definitions.json"
    definitions.write_text(json.dumps({"policies": [policy]}))

    assert_refused_everywhere(case, definitions, "warren_0.7.0")
    case.ctl("enable_feature_flag", "warren_0.7.0")
    assert_refused_everywhere(case, definitions, "machine version 8")
