"""What the history keeps, who may read it, and what it survives."""

import json
import shutil
import signal
from unittest.mock import ANY

import pika
import pytest
from harness.nodes import node_list, start_all
from harness.wait import until

from audit.nodes import AWKWARD

ADA = "ada:hunter2"
ALL = {"configure": ".*", "write": ".*", "read": ".*"}
ONE_BY_A_CLIENT = {"messages": 1, "peer_host": "127.0.0.1", "peer_port": ANY}


def summary(entries):
    return [(entry["event"], entry["user"], entry["name"]) for entry in reversed(entries)]


def names(entries):
    return [entry["name"] for entry in entries]


def test_changes_name_their_user_and_hold_no_secret(node):
    audit = node.home / "audit.jsonl"
    node.boot(f"log.audit.file = {audit}")
    start = node.history(limit=1)[0]["time"]
    node.api("PUT", "users/ada", {"password": "hunter2", "tags": "administrator"})
    node.api("PUT", "permissions/%2F/ada", ALL)
    node.api("PUT", "policies/%2F/cap", {"pattern": "^o", "definition": {"max-length": 9}}, ADA)
    node.api("PUT", "global-parameters/key", {"value": "hunter2"}, ADA)
    with node.connect("ada", "hunter2") as connection:
        channel = connection.channel()
        channel.queue_declare("", exclusive=True)
        channel.queue_declare("orders", durable=True)
        channel.queue_bind("orders", "amq.direct")
        channel.queue_unbind("orders", "amq.direct")
        channel.confirm_delivery()
        channel.basic_publish("", "orders", b"hunter2")
        channel.queue_purge("orders")
    node.api("PUT", "queues/%2F/orders/pause", {}, ADA)
    node.ctl("resume", "orders")
    node.ctl("delete_queue", "orders")
    users = [{"name": "eve", "password": "hunter2", "tags": "monitoring"}]
    parameters = [{"name": name, "value": "hunter2"} for name in ("key", "imported")]
    node.api("POST", "definitions", {"users": users, "global_parameters": parameters}, ADA)
    node.refuse(AWKWARD)
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        node.connect("eve", "hunter2")

    assert summary([entry for entry in node.history(since=start) if entry["category"] != "cluster"]) == [
        ("user.created", "guest", "ada"),
        ("permission.created", "guest", "ada"),
        ("policy.set", "ada", "cap"),
        ("parameter.global.set", "ada", "key"),
        ("queue.created", "ada", "orders"),
        ("binding.deleted", "ada", "orders"),
        ("queue.purged", "ada", "orders"),
        ("operation.pause", "ada", "orders"),
        ("operation.resume", "rmq-cli", "orders"),
        ("queue.deleted", "rmq-cli", "orders"),
        ("user.created", "ada", "eve"),
        ("parameter.global.set", "ada", "imported"),
        ("operation.import_definitions", "ada", None),
        ("user.authentication.failure", None, AWKWARD),
        ("user.access.refused", "eve", "eve"),
    ]

    # The audit file and the command have the same entries, each on one line.
    everything = node.history()[::-1]
    until(lambda: len(audit.read_text().splitlines()) >= len(everything))
    assert sorted(map(json.loads, audit.read_text().splitlines()), key=lambda entry: entry["time"]) == everything
    assert "hunter2" not in audit.read_text()
    assert audit.stat().st_mode & 0o137 == 0
    table = node.ctl("list_history", "--silent").stdout
    assert table.count("\n") == len(everything) and "\x1b" not in table

    options = ["--category", "deletion", "--user", "ada", "--in-vhost", "/", "--since", "1h", "--formatter", "json"]
    assert names(json.loads(node.ctl("list_history", *options).stdout)) == ["orders"]
    assert node.history(event="queue.purged")[0]["details"] == ONE_BY_A_CLIENT
    assert names(node.history(search="MAX-LENGTH")) == names(node.history(event="policy")) == ["cap"]
    assert node.history(until=everything[-2]["time"], limit=2) == everything[-4:-2][::-1]
    for nothing in [{"event": "pol"}, {"vhost": "other"}, {"until": "2001-01-01"}, {"node": "other@host"}, {"until": "4000000000d"}]:
        assert node.history(**nothing) == []
    for key, value in [("limit", 0), ("limit", 1001), ("since", "soon"), ("category", "all")]:
        assert key in node.api("GET", "history", status=400, **{key: value})["reason"]

    assert {entry["category"] for entry in node.history(login="eve:hunter2")} == {"cluster"}
    node.api("GET", "history", login="eve:hunter2", status=401, category="admin")
    node.ctl("set_user_tags", "eve", "management")
    node.api("GET", "history", login="eve:hunter2", status=401)

    audit.rename(node.home / "rotated")
    node.ctl("rotate_logs")
    node.stop(signal.SIGTERM)
    assert "node.stopped" in audit.read_text()


def test_every_change_is_recorded_and_routine_has_room_of_its_own(node):
    audit = node.home / "audit.jsonl"
    node.boot(f"log.audit.file = {audit}")
    with node.connect("guest", "guest") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("orders", durable=True)
        for _ in range(4):
            channel.basic_publish("", "orders", b"hunter2")
        channel.queue_declare("replies", exclusive=True)
        channel.queue_purge("replies")
        channel.queue_delete("replies")
        channel.queue_declare("brief", durable=True, arguments={"x-expires": 1})
    until(lambda: "brief" in names(node.history(event="queue.deleted")))
    assert node.history(category="deletion") == []
    assert sorted(names(node.history(category="routine"))) == ["brief", "replies", "replies"]

    # Of what a program repeats, only the first takes room from what people did.
    step = node.api("POST", "queues/%2F/orders/take", {"count": 1})
    for count in (1, 0):
        step = node.api("POST", "queues/%2F/orders/take", {"count": count, "cursor": step["cursor"], "moved": [0]})
    for _ in range(2):
        node.api("POST", "queues/%2F/orders/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"})
    taken = node.history(event="queue.taken", vhost="/", user="guest")
    assert [(entry["category"], entry["details"]) for entry in taken] == [("routine", ONE_BY_A_CLIENT), ("deletion", ONE_BY_A_CLIENT)]
    assert [entry["category"] for entry in node.history(event="operation.get_messages")] == ["routine", "admin"]
    assert names(node.history(event="operation.take")) == ["orders"]
    node.api("POST", "queues/%2F/orders/get", {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"})
    assert node.history(event="operation.get_messages")[0]["category"] == "admin"

    node.api("GET", "queues/%2F/orders/export")
    assert node.history(event="operation.export", vhost="/")
    node.ctl("trace_on")
    assert node.history(event="operation.trace_on", vhost="/")
    node.api("PUT", "vhosts/%2F", {"protected_from_deletion": True})
    assert node.history(event="vhost.updated")[0]["details"]["protected_from_deletion"]
    node.api("PUT", "vhost-limits/%2F/max-bytes", {"value": 1 << 40})
    assert node.history(event="parameter.set", vhost="/")[0]["details"]["value"] == {"max-bytes": 1 << 40}
    node.api("POST", "queues/%2F/orders/jobs", {"action": "delete", "count": 1, "headers": {"key": "hunter2"}})
    assert node.history(event="operation.start_job")[0]["details"].items() >= {"action": "delete", "count": 1, "omitted": ["headers"]}.items()

    half_valid = {"users": [{"name": "eve", "password": "hunter2", "tags": ""}], "exchanges": [{"name": "x", "vhost": "/", "type": "odd"}]}
    node.api("POST", "definitions", half_valid, status=400)
    assert "error" in node.history(event="operation.import_definitions")[0]["details"]
    node.api("POST", "definitions", {"users": ["eve:hunter2"]}, status=400)
    assert "hunter2" not in str(node.history(event="operation.import_definitions"))

    for action in ("enable", "disable"):
        node.ctl(action, "rabbitmq_event_exchange", tool="plugins")
        assert node.history(event="operation.reload_plugins")[0]["details"] == {"action": action, "plugin": ["rabbitmq_event_exchange"]}

    before = node.history(category="admin")
    for command in ("status", "cluster_status", "list_queues", "check_running"):
        node.ctl(command)
    assert node.history(category="admin") == before

    for words in (["stop_app"], ["reset", "--force"], ["start_app"]):
        node.ctl(*words)
    events = [entry["event"] for entry in node.history(event="operation", user="rmq-cli", limit=3)]
    assert events == ["operation.start_app", "operation.reset", "operation.stop_app"]
    assert "operation.reset" in audit.read_text() and "hunter2" not in audit.read_text()


def test_the_history_is_bounded_and_outlasts_a_crash_and_a_broken_directory(node):
    node.boot("history.max_size = 256KiB")
    node.api("PUT", "vhosts/early", {})
    for number in range(100):
        node.refuse(f"{number:03}" + "x" * 900)
    kept = [int(name[:3]) for name in names(node.history(category="login"))]
    assert 10 < len(kept) < 100 and kept == list(range(99, 99 - len(kept), -1))
    directory = node.data / node.name / "history"
    assert sum(file.stat().st_size for file in directory.glob("login.*")) <= 256 * 1024 / 6

    node.stop(signal.SIGKILL)
    with (directory / "admin.0.jsonl").open("ab") as torn:
        torn.write(b'{"time":"\xc3')
    node.boot()
    node.api("PUT", "vhosts/late", {})
    assert names(node.history(event="vhost.created")) == ["late", "early", "/"]

    shutil.rmtree(directory)
    directory.touch()
    node.api("PUT", "vhosts/unrecorded", {})
    assert node.api("GET", "history")["missing_nodes"] == [node.name]
    directory.unlink()
    node.api("DELETE", "vhosts/unrecorded")
    until(lambda: node.history(event="history.dropped"))


def test_any_node_tells_of_flags_alarms_and_lost_nodes(nodes):
    first, second, third = nodes
    for node in nodes:
        node.configure(*node_list(nodes), "feature_flags.forced_on_init = -warren_0.11.0")
    start_all(nodes)

    def await_entry(event, name, **query):
        until(lambda: name in names(first.history(event=event, **query)))

    until(lambda: ":feature_flags" in names(first.api("GET", "metadata", path="/:warren")["children"]))
    second.api("PUT", "feature-flags/warren_0.11.0/enable", {})
    await_entry("operation.enable_feature_flag", "warren_0.11.0", user="guest")
    await_entry("feature_flag.enabled", "warren_0.11.0")
    for limit, event in [("0", "alarm.set"), ("0.9", "alarm.cleared")]:
        third.ctl("set_vm_memory_high_watermark", limit)
        await_entry(event, "memory", node=third.name)

    # What one node passes on to another is recorded once, with its user.
    second.api("DELETE", f"nodes/{third.name}/maintenance")
    assert summary(first.history(event="operation.revive")) == [("operation.revive", "guest", third.name)]

    # Without a majority too.
    now = first.history(limit=1)[0]["time"]
    for node in (second, third):
        node.stop(signal.SIGKILL)
        await_entry("node.suspected", node.name, node=first.name, since=now)
    await_entry("node.gone", second.name, since=now)
    until(lambda: sorted(first.api("GET", "history")["missing_nodes"]) == [second.name, third.name])
    assert f"the entries of {third.name} are missing" in first.ctl("list_history").stderr


def test_a_primary_records_who_copied_it_and_made_it_yield(nodes):
    primary, standby, _ = nodes
    for node in (primary, standby):
        node.boot("log.console = true")
    primary.api("PUT", "users/ada", {"password": "hunter2", "tags": "administrator"})
    urls = [[f"http://{ADA}@127.0.0.1:{node.http}"] for node in nodes]
    standby.api("PUT", "standby", {"urls": urls[0]})
    until(lambda: standby.api("GET", "standby")["state"] == "following")
    standby.api("POST", "standby/promote", {"planned": True, "own_urls": urls[1]})

    events = [entry["event"] for entry in primary.history(user="ada")]
    assert events.count("operation.standby_copy_messages") == 1
    of_tenant = {entry["event"] for entry in primary.history(user="ada", vhost="/")}
    assert of_tenant == {"operation.standby_copy_definitions", "operation.standby_yield"}
    assert "hunter2" not in json.dumps([primary.history(), standby.history()])
