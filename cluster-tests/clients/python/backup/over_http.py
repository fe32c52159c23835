"""The same operations over the HTTP API, and who may use them."""

import json
from pathlib import Path

from harness.wait import eventually

from backup.site import WAIT, Line, Site, parse


def job(site: Site, name: str) -> Line:
    return json.loads(site.http("GET", f"backups/{name}"))["job"]


def await_job(site: Site, name: str, state: str = "done") -> None:
    assert eventually(lambda: job(site, name)["state"] != "running", WAIT)
    assert job(site, name)["state"] == state, job(site, name)


def messages(site: Site) -> None:
    site.publish(site.declare("web", "quorum"), "ab")
    text = site.http("GET", "queues/%2F/web/export", user="reader")
    assert parse(text) == site.export("web")
    site.http("GET", "queues/%2F/classic/export", 401, user="reader")
    site.http("GET", "queues/%2F/absent/export", 404)
    site.http("POST", "queues/%2F/web/import", 401, text, "reader")
    assert "line 3" in site.http("POST", "queues/%2F/web/import", 400, text + "{}")
    assert json.loads(site.http("POST", "queues/%2F/web/import", 200, text))["messages"] == 2
    log = Path(site.nodes[-1]["log"])
    assert eventually(lambda: any("user:reader" in line and "finished" in line for line in log.read_text().splitlines()), WAIT)


def backups(site: Site) -> None:
    for method, path in [("GET", "backups"), ("PUT", "backups/b"), ("POST", "backups/b/restore"), ("GET", "quarantine/export")]:
        site.http(method, path, 401, user="reader")
    site.http("PUT", "backups/..%2Fb", 400)
    site.http("POST", "backups/b/verify", 404)
    assert "only in format 2" in site.http("PUT", "backups/b", 400, '{"format": 1}')
    site.http("PUT", "backups/b", 202)
    await_job(site, "b")
    site.http("PUT", "backups/b", 400)
    site.http("POST", "backups/b/verify", 202)
    await_job(site, "b")
    site.channel.queue_delete("web")
    site.http("POST", "backups/b/restore", 400, '{"queu": "web"}')

    site.run("ctl", "set_vm_memory_high_watermark", "0")
    assert eventually(lambda: json.loads(site.http("GET", "nodes"))[0]["mem_alarm"], WAIT)
    site.http("POST", "backups/b/restore", 202, '{"queue": "web"}')
    assert eventually(lambda: job(site, "b")["blocked"], WAIT)
    site.http("PUT", "backups/other", 503)
    site.http("DELETE", "backups/b", 503)
    site.http("DELETE", "backups/b/job", 204)
    await_job(site, "b", "failed")
    site.run("ctl", "set_vm_memory_high_watermark", "0.6")

    site.http("POST", "backups/b/restore", 202, '{"queue": "web"}')
    await_job(site, "b")
    assert [line["payload"] for line in site.export("web")] == list("abab")
    (listed,) = json.loads(site.http("GET", "backups"))
    site.run("backup", "verify", listed["path"], says=f"{listed['messages']} messages")
    site.http("DELETE", "backups/b", 204)
    assert site.http("GET", "backups") == "[]"


def test_messages_and_backups_are_served_over_http(site: Site) -> None:
    site.http("PUT", "users/reader", 201, '{"password": "reader", "tags": "monitoring"}')
    site.run("ctl", "set_permissions", "reader", "", ".*", "^web$")
    messages(site)
    backups(site)
