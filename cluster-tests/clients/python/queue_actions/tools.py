"""Short forms of what the cases do with the command line, the HTTP API and pika."""

import json
import urllib.parse
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pika
from harness.api import expect
from harness.ctl import run_ctl
from mqtt.case import Case, becomes, equal

KINDS = ["classic", "quorum"]
PROTECTED = '{"protected-from-deletion": true}'


def command(case: Case, *words: str) -> list[str]:
    return [*case.nodes[-1]["ctl"], "-p", case.vhost, *words]


def ctl(case: Case, *words: str, fails: str = "") -> str:
    """Returns the output. With `fails`, the command must fail with that text."""
    done = run_ctl(command(case, *words), status=None)
    assert bool(done.returncode) == bool(fails) and fails in done.stderr, done
    return done.stdout.strip()


def export(case: Case, queue: str, *options: str, status: int = 0, says: str = "") -> list[dict[str, Any]]:
    """The lines of `warren messages export`."""
    verbose = [word for word in case.nodes[-1]["ctl"] if word != "-q"]
    done = run_ctl(verbose, "export", "-p", case.vhost, queue, *options, tool="messages", status=status, says=says)
    return [json.loads(line) for line in done.stdout.splitlines()]


def api(case: Case, method: str, path: str, status: int = 200, user: str = "guest", **body: Any) -> Any:
    """Calls a path below the virtual host's queues. A user's password is its name."""
    below = f"queues/{urllib.parse.quote(case.vhost, safe='')}/{path}"
    return expect(case.nodes[-1]["http"], method, below, body or None, status, login=f"{user}:{user}").json()


def latest_job(case: Case, queue: str) -> dict[str, Any]:
    return next(iter(api(case, "GET", f"{queue}/jobs")), {})


def await_progress(case: Case, queue: str) -> None:
    becomes(lambda: (job := latest_job(case, queue)).get("state") == "running" and job["processed"] > 0, True)


def fill(case: Case, queue: str, bodies: Iterable[int]) -> None:
    """Publishes persistent numbers with the headers `odd` and `third`."""
    with case.channel.connection.channel() as channel:
        channel.tx_select()
        for number in bodies:
            headers = {"odd": number % 2 == 1, "third": number % 3}
            channel.basic_publish("", queue, str(number), pika.BasicProperties(headers=headers, delivery_mode=2))
        channel.tx_commit()


def drain(case: Case, queue: str) -> list[int]:
    count = case.depth(queue)
    with case.channel.connection.channel() as channel:
        deliveries = channel.consume(queue, auto_ack=True, inactivity_timeout=60)
        bodies = [int(next(deliveries)[2]) for _ in range(count)]
    equal(case.depth(queue), 0)
    return bodies


def is_logged(case: Case, *parts: str) -> bool:
    lines = (line.replace('"', "") + " " for node in case.nodes for line in Path(node["log"]).read_text().splitlines())
    return any(all(f"{part} " in line for part in (*parts, f"vhost={case.vhost}")) for line in lines)


def await_log(case: Case, *parts: str) -> None:
    becomes(lambda: is_logged(case, *parts) and parts, parts)
