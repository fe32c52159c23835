"""Short forms of what the cases do with the command line, the HTTP API and pika."""

import base64
import json
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pika
from mqtt.case import Case, becomes, equal

KINDS = ["classic", "quorum"]
PROTECTED = '{"protected-from-deletion": true}'


def command(case: Case, *words: str) -> list[str]:
    return [*case.nodes[-1]["ctl"], "-p", case.vhost, *words]


def ctl(case: Case, *words: str, fails: str = "") -> str:
    """Returns the output. With `fails`, the command must fail with that text."""
    done = subprocess.run(command(case, *words), capture_output=True, text=True, check=False)
    assert bool(done.returncode) == bool(fails) and fails in done.stderr, done
    return done.stdout.strip()


def api(case: Case, method: str, path: str, status: int = 200, user: str = "guest", **body: Any) -> Any:
    """Calls a path below the virtual host's queues. A user's password is its name."""
    url = f"http://127.0.0.1:{case.nodes[-1]['http']}/api/queues/{urllib.parse.quote(case.vhost, safe='')}/{path}"
    headers = {"Authorization": "Basic " + base64.b64encode(f"{user}:{user}".encode()).decode(), "Content-Type": "application/json"}
    request = urllib.request.Request(url, json.dumps(body).encode() if body else None, headers, method=method)
    try:
        response = urllib.request.urlopen(request, timeout=60)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        text = response.read()
    assert response.status == status, (response.status, text)
    return json.loads(text or "null")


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
