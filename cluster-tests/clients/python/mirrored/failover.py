"""The node that leads a queue, and that its worker is connected to, is killed."""

import importlib
import os
import signal
import tempfile
from pathlib import Path

import pytest
from amqp091.default_workers import worker
from harness.wait import eventually
from mqtt.case import Case, becomes, equal

from mirrored.admin import NODES, failure, set_policy, view

TASKS = 300


@pytest.mark.parametrize("mirrored", ["by_default", "by_policy"])
def test_celery_loses_no_task(case: Case, mirrored: str) -> None:
    if mirrored == "by_policy":
        set_policy(case)
    os.environ["TASKS_BROKER"] = ";".join(f"amqp://guest:guest@127.0.0.1:{case.port(n)}/{case.vhost}" for n in range(3))
    tasks = importlib.import_module("mirrored.tasks")
    directory = Path(case.enter_context(tempfile.TemporaryDirectory()))

    def missing() -> set[int]:
        return set(range(TASKS)) - {int(file.stem) for file in directory.glob("*.done")}

    for number in range(TASKS):
        tasks.note.delay(str(directory), number)
    # Celery asks for no confirms.
    becomes(lambda: view(case, "celery").get("messages"), TASKS)
    case.ctl("await_online_synchronized_mirror", node=0)
    with worker("celery", "-A", "mirrored.tasks", "worker"):
        assert eventually(lambda: len(missing()) <= TASKS - 10, 90)
        equal((view(case, "celery")["type"], view(case, "celery")["leader"]), ("classic", NODES[0]))
        os.kill(case.nodes[0]["pid"], signal.SIGKILL)
        (directory / "go").touch()
        assert eventually(lambda: not missing(), 120), missing()
    assert "'celery'" in failure(case, "check_if_node_is_mirror_sync_critical", node=1)
    assert "'celery'" in failure(case, "await_online_synchronized_mirror", "-t", "5", node=1)
