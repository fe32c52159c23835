"""Celery and Dramatiq workers with default settings run tasks with retries."""

import contextlib
import importlib
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import scenario
from harness.wait import eventually


@contextlib.contextmanager
def worker(*command):
    process = subprocess.Popen([sys.executable, "-m", *command], stdout=sys.stderr, start_new_session=True)
    try:
        yield
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def body(run):
    os.environ["TASKS_BROKER"] = f"amqp://guest:guest@{scenario.HOST}:{run.ports[0]}"
    tasks = importlib.import_module("amqp091.default_tasks")

    with worker("celery", "-A", "amqp091.default_tasks", "worker"):
        results = [tasks.add_at_third_attempt.delay(n, 1) for n in range(5)]
        run.equal("Celery's results", [result.get(timeout=90) for result in results], [[n + 1, 2] for n in range(5)])
        run.check("Celery's remote control", eventually(lambda: tasks.app.control.ping(limit=1), 60))

    with tempfile.TemporaryDirectory() as directory, worker("dramatiq", "amqp091.default_tasks"):
        flaky, hopeless = Path(directory, "flaky"), Path(directory, "hopeless")
        for path, failures in ((flaky, 2), (hopeless, 99)):
            path.touch()
            tasks.fail.send(str(path), failures)
        dead = scenario.get_within(run.connect(0).channel(), "default.XQ", 90)
        run.check("Dramatiq dead-letters a task that keeps failing", dead and b"hopeless" in dead[2], dead)
        run.equal("after two retries", hopeless.read_text(), "xxx")
        run.check("Dramatiq retries until it works", eventually(lambda: flaky.read_text() == "xxx", 60))


if __name__ == "__main__":
    scenario.run("default_workers", body)
