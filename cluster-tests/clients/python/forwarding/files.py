"""Backup, restore, import, export and salvage exit with 0 only if every message is accounted for."""

import itertools
import json
import os
import signal
import subprocess
from pathlib import Path

import pika
import pytest
from harness.wait import until

from .accounting import dead_to
from .site import Site, alone


@alone
def test_a_backup_has_the_messages_that_the_broker_moves(peer: Site, tmp_path: Path) -> None:
    """They go round by expiry and through a shovel. Queues are opened in the order of their names, with others in between."""
    peer.queue(*(f"m{number}" for number in range(20)), **dead_to("nowhere"))
    loops = [("a1", "z1", "quorum"), ("a2", "z2", "classic"), ("z3", "a3", "classic")]
    for shovelled, expiring, kind in loops:
        peer.queue(shovelled, **dead_to("nowhere"))
        peer.queue(expiring, x_queue_type=kind, x_message_ttl=20, **dead_to(shovelled))
        peer.shovel(shovelled, src_queue=shovelled, dest_queue=expiring, src_predeclared=True, dest_predeclared=True)
    peer.channel.confirm_delivery()
    for first, (shovelled, *_) in enumerate(loops):
        peer.publish(shovelled, range(first, 100, len(loops)))
        until(lambda name=shovelled: peer.shovel_status(name).get("forwarded", 0) > 100)

    for name in "123":
        peer.tool("backup", "create", tmp_path / name)
        lines = peer.tool("messages", "salvage", tmp_path / name, "-p", peer.vhost, "--quiet").splitlines()
        assert {int(json.loads(line)["payload"]) for line in lines} == set(range(100))


@alone
def test_a_restore_brings_back_every_state(home: Site, peer: Site, tmp_path: Path) -> None:
    full = {f"{kind}-{overflow}": (kind, overflow) for kind in ["classic", "quorum"] for overflow in ["drop-head", "reject-publish"]}
    peer.channel.confirm_delivery()
    for name, (kind, overflow) in full.items():
        peer.fill(name, 3, x_queue_type=kind, x_max_length=3, x_overflow=overflow)
        assert all(peer.channel.basic_get(name)[0] for _ in range(3))
        peer.publish(name, range(3, 6))
    # It lasts only while it has a consumer, or a restore runs.
    peer.fill("brief", 1)
    peer.channel.basic_consume("brief", lambda *_: None)
    peer.policy("^brief$", expires=1)
    peer.queue("bound")
    peer.channel.queue_bind("bound", "amq.headers", "", {"tenant": 7})
    peer.shovel(src_uri=peer.uri, src_queue="bound", dest_exchange="amq.direct")
    peer.tool("backup", "create", tmp_path / "backup")

    restore = ["backup", "restore", tmp_path / "backup", "--vhost", home.vhost]
    said = home.tool(*restore, "--drill")
    assert "found 25, arrived 25, left behind 0\n" in said and not home.parameters("shovel"), said
    home.channel.queue_unbind("bound", "amq.headers", "", {"tenant": 7})
    assert not home.api("GET", f"exchanges/{home.v}/amq.headers/bindings/source")
    assert 'the shovel "s"' in home.tool(*restore, status=1) and not home.parameters("shovel")
    home.tool(*restore, "--remote-links")
    assert "s" in home.parameters("shovel")
    assert "left out" not in home.tool(*restore), "the cluster has that shovel already"
    for name in full:
        home.expect(name, range(6))


@alone
def test_a_restore_fills_no_queue_that_has_lost_its_dead_letter_route(home: Site, peer: Site, tmp_path: Path) -> None:
    peer.fill("dead", 1)
    peer.channel.exchange_declare("failed", "direct", durable=True, arguments={"alternate-exchange": "amq.topic"})
    peer.channel.queue_bind("dead", "amq.topic", "late.*")
    peer.policy("^by-policy$", dead_letter_exchange="failed", dead_letter_routing_key="late.order")
    peer.fill("by-policy", 1)
    peer.fill("declared", 1, **dead_to("dead"))
    peer.queue("empty", **dead_to("dead"))
    peer.fill("never-routed", 1, x_dead_letter_exchange="failed", x_dead_letter_routing_key="unbound")
    peer.tool("backup", "create", tmp_path / "backup")

    restore = ["backup", "restore", tmp_path / "backup", "--vhost", home.vhost]
    assert "as in the backup" in home.tool(*restore, "--queue", "never-routed")
    assert "has no dead-letter exchange" in home.tool(*restore, "--queue", "by-policy", status=65)

    home.queue("declared", "empty")
    said = home.tool(*restore, status=65)
    assert "found 4, arrived 3, left behind 1" in said and "'empty'" in said and home.depth("declared") == 0, said
    assert home.tool(*restore, "--drill", status=1).count("has lost its dead-letter route") == 2
    home.policy("^(declared|empty)$", "mended", dead_letter_exchange="", dead_letter_routing_key="dead")
    assert "found 4, arrived 4" in home.tool(*restore)


def test_an_import_names_a_missing_dead_letter_route_first(home: Site) -> None:
    home.queue("plain")
    home.queue("q", x_dead_letter_exchange="absent")
    words = ["messages", "-n", home.node["name"], "import", "q", "-p", home.vhost]
    with subprocess.Popen(home.node["warren"] + words, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as run:
        until(run.stderr.readline, lambda line: "there is no exchange 'absent'" in line)
        run.communicate('{"payload": "0"}')
    assert (run.returncode, home.depth("q")) == (0, 1)
    for queue, count in {"plain": 0, "q": 1}.items():
        assert len(home.api("POST", f"queues/{home.v}/{queue}/import", {"payload": "1"})["notices"]) == count


@alone
def test_a_restore_counts_what_its_queues_have_in_the_end(home: Site, peer: Site, tmp_path: Path) -> None:
    peer.fill("q", 5)
    peer.fill("log", 2, x_queue_type="stream")
    peer.queue("slow")
    peer.channel.confirm_delivery()
    # Each keeps the restore from its final check for three seconds.
    for _ in range(3):
        peer.channel.basic_publish("", "slow", bytes(3_000_000), pika.BasicProperties(delivery_mode=2))
    peer.tool("backup", "create", tmp_path / "backup")

    home.fill("q", 5)
    words = ["backup", "-n", home.node["name"], "restore", tmp_path / "backup", "--vhost", home.vhost, "--rate", "1"]
    # Neither older messages nor a client's hide anything.
    with subprocess.Popen([*home.node["warren"], *words, "--allow-overflow", "--append"], stderr=subprocess.PIPE, text=True) as run:
        home.await_depth("q", 10)
        run.send_signal(signal.SIGSTOP)
        home.channel.queue_purge("q")
        home.fill("q", 10)
        home.channel.queue_delete("log")
        home.fill("log", 2, x_queue_type="stream")
        run.send_signal(signal.SIGCONT)
        said = run.communicate()[1]
    assert run.returncode == 1 and "found 10, arrived 3, left behind 0, unverified 7" in said, said
    assert "was purged" in home.warren(*map(str, words), "--append", "--queue", "q", status=1)


@alone
@pytest.mark.parametrize("passes_on", [False, True])
def test_a_backup_names_a_queue_that_is_deleted_during_its_copy(peer: Site, tmp_path: Path, passes_on: bool) -> None:
    """Its messages may still be somewhere only if it has a dead-letter exchange."""
    peer.queue("q", x_queue_type="quorum", **(dead_to("dead") if passes_on else {}))
    peer.channel.confirm_delivery()
    for _ in range(8):
        peer.channel.basic_publish("", "q", bytes(2_100_000))
    words = ["backup", "-n", peer.node["name"], "create", tmp_path, "--rate", "2"]
    with subprocess.Popen(peer.node["warren"] + words, stderr=subprocess.PIPE, text=True) as run:
        until(lambda: list(tmp_path.glob("queue-*")))
        run.send_signal(signal.SIGSTOP)
        peer.channel.queue_delete("q")
        run.send_signal(signal.SIGCONT)
        said = run.communicate()[1]
    assert run.returncode == int(passes_on) and "was deleted during its copy, which has 0 messages instead of 8" in said, said


@alone
def test_queues_that_come_and_go_under_a_dead_letter_policy_cost_a_backup_nothing(peer: Site, tmp_path: Path) -> None:
    peer.queue("dead", *(f"m{number}" for number in range(30)))
    peer.channel.queue_bind("dead", "amq.fanout")
    peer.policy(".*", dead_letter_exchange="amq.fanout")
    peer.channel.confirm_delivery()

    def churn(number: int) -> None:
        for durable in [False, True]:
            name = f"reply-{number}-{durable}"
            peer.channel.queue_declare(name, durable=durable, auto_delete=True)
            peer.channel.basic_cancel(peer.channel.basic_consume(name, lambda *_: None))
        peer.queue(f"z{number}")
        peer.channel.queue_delete(f"z{number}")

    numbers = itertools.count()
    for name in "123":
        words = ["backup", "-n", peer.node["name"], "create", tmp_path / name]
        with subprocess.Popen(peer.node["warren"] + words, stderr=subprocess.PIPE, text=True) as run:
            while run.poll() is None:
                churn(next(numbers))
            assert run.returncode == 0, run.stderr.read()


@alone
def test_a_virtual_host_beyond_its_queue_limit_is_restored(home: Site, peer: Site, tmp_path: Path) -> None:
    peer.channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    names = [peer.channel.queue_declare(name, durable=True).method.queue for name in ["a", "b", ""]]
    for name in names:
        peer.publish(name)
        peer.await_depth(name, 1)
    limits = {"max-queues": 1, "max-connections": 50}
    for key, value in limits.items():
        peer.api("PUT", f"vhost-limits/{peer.v}/{key}", {"value": value})
    peer.tool("backup", "create", tmp_path)

    # The second time, the cluster has the limit already.
    for _ in range(2):
        home.tool("backup", "restore", tmp_path, "--vhost", home.vhost)
        assert [home.channel.queue_delete(name).method.message_count for name in names] == [1, 1, 1]
        assert home.api("GET", f"vhost-limits/{home.v}")[0]["value"] == limits


def test_an_import_or_export_that_keeps_nothing_is_no_success(home: Site, tmp_path: Path) -> None:
    home.fill("q", 3)
    home.queue("fleeting", x_message_ttl=0)
    file = [tmp_path / "lines", "-p", home.vhost]
    home.tool("messages", "export", "q", *file)
    assert "which has 3 messages" in home.tool("messages", "import", "q", *file, "--skip", 30, status=65)
    assert "found 3, arrived 0" in home.tool("messages", "import", "fleeting", *file, status=1)

    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as broken:
        words = ["messages", "-n", home.node["name"], "export", "q", "-p", home.vhost]
        assert subprocess.run(home.node["warren"] + words, stdout=broken, check=False).returncode == 1


def test_an_import_counts_what_its_queue_has_in_the_end(home: Site, tmp_path: Path) -> None:
    home.queue("q")
    lines = [json.dumps({"payload": f"{number:<1100000}", "properties": {"delivery_mode": 1}}) + "\n" for number in range(3)]
    words = ["messages", "-n", home.node["name"], "import", "q", "-p", home.vhost]
    with subprocess.Popen(home.node["warren"] + words, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as run:
        run.stdin.write("".join(lines))
        home.await_depth("q", 2)
        home.channel.queue_purge("q")
        home.fill("q", 5)
        said = run.communicate()[1]
    assert run.returncode == 1 and "found 3, arrived 0, left behind 0, unverified 3" in said, said

    (tmp_path / "all").write_text("".join(lines))
    assert "was purged" in home.warren(*words, str(tmp_path / "all"), "--resume", status=1)


def test_an_interrupted_import_says_where_to_go_on(home: Site, tmp_path: Path) -> None:
    home.queue("q")
    lines = [json.dumps({"payload": f"{number:<1100000}", "properties": {"headers": {"eta": None}}}) + "\n" for number in range(5)]
    words = ["messages", "-n", home.node["name"], "import", "q", "-p", home.vhost]
    with subprocess.Popen(home.node["warren"] + words, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as run:
        run.stdin.write("".join(lines[:3]))
        run.terminate()
        assert any("Stopping" in line for line in run.stderr)
        said = run.communicate(lines[3])[1]
    assert run.returncode == 128 + signal.SIGTERM and "--skip 4 " in said, said

    (tmp_path / "all").write_text("".join(lines))
    assert "found 1, arrived 1" in home.tool("messages", "import", "q", tmp_path / "all", "-p", home.vhost, "--skip", 4)
    home.expect("q", range(5))


def test_an_import_does_not_go_on_with_success_in_a_replaced_queue(home: Site, tmp_path: Path) -> None:
    for name, bodies in {"begun": "ab", "all": "abc", "other": "xyz", "alike": "ax"}.items():
        (tmp_path / name).write_text("".join(json.dumps({"payload": body}) + "\n" for body in bodies))
    words = ["messages", "import", "q", "-p", home.vhost]
    home.queue("q", x_queue_type="quorum")
    home.tool(*words, tmp_path / "begun")
    home.channel.queue_delete("q")
    home.queue("q", x_queue_type="quorum")

    # Another import's mark and messages hide nothing either.
    for earlier in [None, "other", "alike"]:
        if earlier:
            home.tool(*words, tmp_path / earlier)
        assert "found 3, arrived 1, left behind 0, unverified 2" in home.tool(*words, tmp_path / "all", "--skip", 2, status=1)


def test_a_killed_import_is_resumed(home: Site, tmp_path: Path) -> None:
    home.queue("q")
    lines = [json.dumps({"payload": f"{number:<1100000}"}) + "\n" for number in range(5)]
    for name, part in {"all": lines, "other": lines[1:], "short": lines[:1]}.items():
        (tmp_path / name).write_text("".join(part))
    words = ["import", "q", "-p", home.vhost]
    assert "no import into the queue" in home.tool("messages", *words, tmp_path / "all", "--resume", status=65)

    with subprocess.Popen([*home.node["warren"], "messages", "-n", home.node["name"], *words], stdin=subprocess.PIPE, text=True) as run:
        run.stdin.write("".join(lines[:3]))
        run.stdin.flush()
        until(lambda: home.depth("q"))
        run.kill()

    for name in ["other", "short"]:
        assert "had another input" in home.tool("messages", *words, tmp_path / name, "--resume", status=65)
    for count in [3, 0]:
        assert f"found {count}, arrived {count}" in home.tool("messages", *words, tmp_path / "all", "--resume")
    home.expect("q", range(5))


def test_an_import_that_is_killed_before_its_first_page_is_resumed_from_the_start(home: Site, tmp_path: Path) -> None:
    home.queue("q")
    lines = "".join(json.dumps({"payload": f"{number:<500000}"}) + "\n" for number in range(3))
    (tmp_path / "all").write_text(lines)
    words = ["messages", "-n", home.node["name"], "import", "q", "-p", home.vhost]
    home.warren(*words, str(tmp_path / "all"))
    home.channel.queue_purge("q")

    with subprocess.Popen(home.node["warren"] + words, stdin=subprocess.PIPE, text=True) as run:
        # This is less than a page and more than a pipe holds, so the command has begun to read.
        run.stdin.write(lines)
        run.stdin.flush()
        run.kill()
    assert "found 3, arrived 3" in home.warren(*words, str(tmp_path / "all"), "--resume")
    home.expect("q", range(3))


@alone
def test_a_file_is_of_one_queue_and_has_its_name_only_when_whole(peer: Site, tmp_path: Path) -> None:
    with peer.sibling("-staging") as staging:
        for site in [peer, staging]:
            site.fill("orders", 2)
        peer.tool("backup", "create", tmp_path / "backup")
    salvage = ["messages", "salvage", tmp_path / "backup", tmp_path / "saved", "--queue", "orders"]
    assert "choose one with --vhost" in peer.tool(*salvage, status=65)
    assert [path.name for path in tmp_path.iterdir()] == ["backup"]

    # A pipe in place of the queue's file keeps the command waiting.
    for pages in (tmp_path / "backup").glob("queue-*"):
        pages.unlink()
        os.mkfifo(pages)
    with subprocess.Popen([*peer.node["warren"], *salvage, "-p", peer.vhost]) as run:
        until(lambda: len(list(tmp_path.iterdir())) == 2)
        run.kill()
    assert not (tmp_path / "saved").exists()
