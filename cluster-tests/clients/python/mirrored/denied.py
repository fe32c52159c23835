"""A node whose configuration denies mirroring."""

import json
import tempfile

from mqtt.case import Case, equal

from mirrored.admin import failure, view


def test_the_keys_are_refused_or_dropped(case: Case) -> None:
    assert "classic_queue_mirroring" in failure(case, "set_policy", "ha", ".*", '{"ha-mode": "all"}')
    policy = {"vhost": case.vhost, "name": "ha", "pattern": ".*", "definition": {"ha-mode": "all", "max-length": 5}}
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump({"policies": [policy]}, file)
        file.flush()
        case.ctl("import_definitions", file.name)
    case.queue()
    equal(view(case)["effective_policy_definition"], {"max-length": 5})
