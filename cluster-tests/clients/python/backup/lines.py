"""Export and import on the command line."""

import json
import subprocess

import pytest

from backup import contents
from backup.site import KINDS, REFUSED, Site, parse, same

BAD_LINES = {
    '{"payload": "a"': "line 2: EOF",
    '[{"payload": "a"}]': "jq",
    '{"body": "a"}': "unknown field `body`",
    '{"payload": "!", "payload_encoding": "base64"}': "not base64",
    '{"payload": "a", "payload_bytes": 9}': "truncated",
    '{"payload": "a", "head": "AAAA"}': "no valid message",
    '{"payload": "a", "properties": {"colour": 1}}': "no property `colour`",
    '{"payload": "a", "properties": {"expiration": "soon"}}': "expiration",
}


@pytest.mark.parametrize("kind", KINDS)
def test_an_export_is_imported_unchanged(site: Site, kind: str) -> None:
    contents.mixed(site, site.declare(kind, kind))
    file, copy = site.files / f"{kind}.jsonl", site.declare(f"copy-{kind}", kind)
    site.run("messages", "export", kind, file)
    site.run("messages", "export", kind, file, status=REFUSED, says="exists")
    assert file.stat().st_mode & 0o077 == 0
    site.run("messages", "import", copy, file)
    same(site.export(copy), parse(file.read_text()), "queue", "appended_at")
    if kind == "stream":
        site.run("messages", "import", "classic", file)
        assert "Grüße\u2028\n".encode() in [body for *_, body in site.drain("classic")]
    else:
        assert site.drain(copy) == site.drain(kind) != []


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_an_export_shows_one_moment(site: Site, kind: str) -> None:
    """The export waits for its pipe while the queue is emptied, compacted and filled again."""
    bodies = [f"{number:<3000}" for number in range(3000)]
    site.publish(kind, bodies)
    with subprocess.Popen(site.command("messages", "export", kind, "--quiet"), stdout=subprocess.PIPE, text=True) as export:
        first = export.stdout.readline()
        assert len(site.drain(kind)) == len(bodies)
        site.run("queues", "force_checkpoint")
        site.publish(kind, ["late"])
        assert [line["payload"] for line in parse(first + export.stdout.read())] == bodies
    assert export.returncode == 0


def test_an_export_needs_a_standard_output(site: Site) -> None:
    site.publish(site.declare("unheard", "classic"), ["m"])
    for redirection, status in {">&-": REFUSED, "<&- >&-": REFUSED, "1</dev/null": REFUSED, ">/dev/full": REFUSED, "1<>/dev/null": 0}.items():
        command = ["sh", "-c", f'exec "$@" {redirection}', "sh", *site.command("messages", "export", "unheard")]
        assert subprocess.run(command, check=False).returncode == status, redirection


def test_lines_may_be_written_by_hand(site: Site) -> None:
    queue, file = site.declare("typed", "quorum"), site.files / "typed.jsonl"
    for line, reason in BAD_LINES.items():
        file.write_text('{"payload": "good"}\n' + line)
        site.run("messages", "import", queue, file, status=REFUSED, says=reason)
    site.run("messages", "import", "absent", status=REFUSED, says="absent")
    site.run("messages", "import", queue, given=json.dumps({"payload": "x" * (17 << 20)}), status=REFUSED, says="max_message_size")
    assert site.depth(queue) == 0

    text = '\ufeff{"payload": "skipped"}\r\n\r\n{"payload": "ü", "properties": {"headers": {"n": 1}}}'
    site.run("messages", "import", queue, "--skip", 1, given=text, status=1, says="no earlier import")
    (line,) = site.export(queue)
    assert (line["routing_key"], line["properties"]) == (queue, {"delivery_mode": 2, "headers": {"n": 1}})
    site.run("messages", "import", queue, given=json.dumps(line | {"routing_key": "new"}), status=REFUSED, says="remove head")
    site.run("messages", "import", queue, given=json.dumps(line | {"routing_key": "new", "head": None}))
    site.run("messages", "import", queue, given=json.dumps(line | {"payload": "mended"}))
    assert [(key, body.decode()) for _, key, _, body in site.drain(queue)] == [(queue, "ü"), ("new", "ü"), (queue, "mended")]

    old = json.dumps(line | {"expires_at": 1})
    site.run("messages", "import", queue, given=old, status=1, says="1 messages were past their time to live")
    site.await_depth(queue, 0)
    site.run("messages", "import", queue, "--restart-ttl", given=old)
    same(site.export(queue), [line])


def test_nothing_is_dropped_silently(site: Site) -> None:
    twins = '{"payload": "a", "properties": {"headers": {"x-deduplication-header": "k"}}}\n' * 2
    site.run("messages", "import", site.declare("once", "quorum", message_deduplication=True), given=twins)
    assert site.depth("once") == 2
    full = site.declare("full", "classic", max_length=1, overflow="reject-publish")
    site.run("messages", "import", full, "--allow-overflow", given=twins, status=REFUSED, says="rejects")
    ring = site.declare("ring", "quorum", max_length=1)
    site.run("messages", "import", ring, given=twins, status=REFUSED, says="--allow-overflow")
    assert site.depth(ring) == 0
    site.run("messages", "import", ring, "--allow-overflow", given=twins)


def test_a_queue_is_not_restored_without_its_dead_letter_route(site: Site) -> None:
    site.declare("parked", "classic")
    site.publish(site.declare("retries", "classic", dead_letter_exchange="", dead_letter_routing_key="parked"), ["m"])
    site.run("backup", "create", site.files / "routed")
    for queue in ["retries", "parked"]:
        site.channel.queue_delete(queue)

    restore = ["backup", "restore", site.files / "routed", "--queue", "retries"]
    site.run(*restore, status=REFUSED, says="dead letters would be lost")
    assert site.depth("retries") == 0
    site.declare("parked", "classic")
    site.run(*restore)
    assert site.depth("retries") == 1


def test_a_backup_accounts_for_the_outbox_of_a_deleted_queue(site: Site) -> None:
    full = site.declare("no-room", "classic", max_length=1, overflow="reject-publish")
    site.publish(full, ["first"])
    route = {"dead_letter_exchange": "", "dead_letter_routing_key": full, "dead_letter_strategy": "at-least-once"}
    source = site.declare("deleted", "quorum", overflow="reject-publish", **route)
    site.publish(source, ["owed"])
    site.channel.basic_reject(site.channel.basic_get(source)[0].delivery_tag, requeue=False)
    site.channel.queue_delete(source)
    site.run("backup", "create", site.files / "draining", status=1, says="still had messages to forward")

    site.channel.queue_purge(full)
    site.await_depth(full, 1)
    site.run("backup", "create", site.files / "drained")


@pytest.mark.parametrize(("kind", "rule"), [("classic", "message_ttl"), ("stream", "max_length_bytes")])
def test_a_restore_names_a_queue_that_keeps_less_than_it_did(site: Site, kind: str, rule: str) -> None:
    queue = site.declare(f"lower-{kind}", kind)
    site.publish(queue, ["m"])
    site.run("backup", "create", site.files / queue)
    site.channel.queue_delete(queue)

    site.declare(queue, kind, **{rule: 1})
    site.run("backup", "restore", site.files / queue, "--queue", queue, status=1, says="lower message-ttl or retention")


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_restore_keeps_messages_that_are_older_than_their_queues_ttl(site: Site, kind: str) -> None:
    queue = site.declare(f"older-{kind}", kind)
    site.publish(queue, ["held", "no deadline"])
    site.publish(queue, ["one day"], expiration="86400000")
    site.run("queues", "set_arguments", queue, '{"x-message-ttl": 3600000}')
    site.publish(queue, ["one hour"])
    with site.channel.connection.channel() as holder:
        holder.basic_get(queue)
        saved = {line["payload"]: line.get("expires_at") for line in site.export(queue)}
        site.run("backup", "create", site.files / queue)
    site.channel.queue_delete(queue)

    restore = ("backup", "restore", site.files / queue, "--queue", queue)
    site.run(*restore)
    restored = {line["payload"]: line.get("expires_at") for line in site.export(queue)}
    assert restored["held"] is None and restored["no deadline"] is None
    for body in ["one day", "one hour"]:
        assert restored[body] == pytest.approx(saved[body], abs=60_000)
    site.publish(queue, ["new"])
    assert site.export(queue)[-1]["expires_at"] < saved["one day"]

    # Appended messages join a queue that has a life of its own, so its limits apply.
    site.run(*restore, "--again", "--append", status=1, says=f"3 messages of queue '{queue}'")
    assert site.depth(queue) == 9
    site.channel.queue_delete(queue)
