"""West becomes the standby of east."""

import json
import os
import signal
from pathlib import Path

from backup import contents
from backup.site import REFUSED, UNAVAILABLE, WAIT
from harness.wait import eventually

from standby.region import SECRET, Region


def test_following_is_refused_with_a_reason(east: Region, west: Region) -> None:
    east.http("PUT", "users/dr", 201, json.dumps({"password": f"{SECRET}/", "tags": "administrator"}))
    east.http("PUT", "users/watcher", 201, '{"password": "watcher", "tags": "monitoring"}')
    west.publish(west.declare("own", "quorum"), ["mine"])
    for words, says in [
        ([east.url()], "vhost '/' has data of its own"),
        ([east.url(), "--vhost", "absent", "--vhost", "/"], "no vhost 'absent'"),
        ([east.url(login="watcher:watcher")], "not an administrator"),
        ([east.url(login="dr:wrong"), "http://dr:wrong@127.0.0.1:1"], "login was refused"),
        ([east.url().partition("?")[0]], "certificate"),
        ([west.url(login="guest:guest")], "this cluster itself"),
    ]:
        west.run("standby", "follow", *words, status=UNAVAILABLE, says=says)
    west.run("standby", "follow", "east", status=REFUSED, says="must look like")
    west.run("standby", "promote", status=UNAVAILABLE, says="not a standby")
    west.http("PUT", "standby", 400, json.dumps({"urls": [east.url()], "vhost": "/", "discard": True}))

    assert west.bodies("own") == ["mine"]
    west.channel.queue_delete("own")
    west.http("GET", "health/checks/is-primary")
    assert "warren standby follow" in Path(west.nodes[0]["log"]).read_text(), "Tanzu's key points to the command"


def test_a_chosen_vhost_is_followed_and_the_others_serve(east: Region, west: Region) -> None:
    east.run("ctl", "add_vhost", "shop")
    west.run("standby", "follow", "--vhost", "shop", given=east.url())
    west.catch_up()
    assert (west.status()["vhosts"], west.status()["uncovered_vhosts"]) == (["shop"], ["/"])
    assert west.channel.is_open
    west.run("standby", "follow", east.url(), "--vhost", "/", status=UNAVAILABLE, says="'shop' is followed already")
    east.run("standby", "follow", west.url(), status=UNAVAILABLE, says="a standby itself")


def test_definitions_and_their_changes_are_copied(east: Region, west: Region) -> None:
    east.run("ctl", "set_policy", "mqtt", "^mqtt-", '{"ha-mode": "all"}')
    contents.fill(east)
    east.channel.exchange_declare("fleeting", "headers", durable=True, auto_delete=True)
    for name in ("doomed", "reborn"):
        east.publish(east.declare(name, "quorum", dead_letter_exchange=""), ["old"])
        east.channel.queue_bind(name, "fleeting", arguments={"name": name})
    west.run("standby", "follow", east.url(0), east.url(1))
    west.catch_up()
    assert west.definitions() == east.definitions()

    east.channel.queue_delete("reborn")
    east.publish(east.declare("reborn", "stream"), ["new"])
    east.channel.queue_bind("reborn", "fleeting", arguments={"name": "reborn"})
    east.channel.queue_delete("doomed")
    east.http("DELETE", "users/watcher", 204)
    east.http("PUT", "vhosts/late", 201)
    east.run("ctl", "set_topic_permissions", "app", "amq.topic", "^a", "^b")
    east.run("ctl", "set_global_parameter", "colour", '"green"')
    east.run("ctl", "set_parameter", "federation-upstream", "unused", json.dumps({"uri": f"amqp://u:{SECRET}@localhost"}))
    shovel = {"src-uri": "amqp://", "src-queue": east.declare("from", "quorum"), "dest-uri": "amqp://", "dest-queue": east.declare("to", "quorum")}
    east.run("ctl", "set_parameter", "shovel", "move", json.dumps(shovel))
    west.catch_up()
    # Deletions follow the complete time, and may take several commands.
    assert eventually(lambda: west.definitions() == east.definitions(), WAIT)
    assert "green" in west.http("GET", "global-parameters/colour")
    assert west.http("GET", "cluster-name") != east.http("GET", "cluster-name")


def test_the_primary_does_not_wait_for_a_paused_standby(east: Region, west: Region) -> None:
    os.kill(west.nodes[0]["pid"], signal.SIGSTOP)
    try:
        east.publish("quorum", ["meanwhile"] * 100)
        east.publish(east.declare("meanwhile", "quorum"), ["confirmed"])
    finally:
        os.kill(west.nodes[0]["pid"], signal.SIGCONT)
    west.catch_up()


def test_the_copy_goes_on_without_a_silent_node(east: Region, west: Region) -> None:
    channel = east.connect(2)
    os.kill(east.nodes[0]["pid"], signal.SIGSTOP)
    try:
        channel.exchange_declare("despite-the-silence", durable=True)
        assert eventually(lambda: "despite-the-silence" in west.http("GET", "exchanges"), WAIT)
    finally:
        os.kill(east.nodes[0]["pid"], signal.SIGCONT)
    west.catch_up()


def test_a_disk_alarm_pauses_the_copy(west: Region) -> None:
    west.run("ctl", "set_disk_free_limit", 2**60)
    assert eventually(lambda: "disk alarm" in str(west.status()["error"]), WAIT), west.status()
    west.run("ctl", "set_disk_free_limit", "50MB")
    west.catch_up()


def test_a_memory_alarm_pauses_the_copy(east: Region, west: Region) -> None:
    west.run("ctl", "set_vm_memory_high_watermark", 0)
    assert eventually(lambda: "memory alarm" in str(west.status()["error"]), WAIT), west.status()
    east.declare("during-the-alarm", "quorum")
    west.http("GET", "queues/%2F/during-the-alarm", 404)

    west.run("ctl", "set_vm_memory_high_watermark", 0.6)
    west.catch_up()
    west.http("GET", "queues/%2F/during-the-alarm")


def test_secrets_are_stored_encrypted(west: Region) -> None:
    assert SECRET in json.dumps(west.definitions())
    files = [Path(west.nodes[0]["log"]), *Path(west.nodes[0]["data"]).rglob("*")]
    assert not [path for path in files if path.is_file() and SECRET.encode() in path.read_bytes()]


def test_the_standby_serves_nobody_and_expires_nothing(east: Region, west: Region) -> None:
    east.channel.basic_consume(east.declare("in-use", "classic", expires=1000), lambda *_: None)
    east.channel.queue_bind(east.channel.queue_declare("private", exclusive=True).method.queue, "amq.fanout")
    west.catch_up()
    west.http("GET", "queues/%2F/private", 404)

    west.refuses_clients()
    publication = '{"routing_key": "classic", "payload": "x", "payload_encoding": "string", "properties": {}}'
    for method, path, body in [
        ("PUT", "queues/%2F/local", '{"durable": true}'),
        ("DELETE", "queues/%2F/quorum", ""),
        ("DELETE", "queues/%2F/quorum/contents", ""),
        ("DELETE", "queues/%2F/quorum/scheduled/id", ""),
        ("DELETE", "vhosts/shop", ""),
        ("DELETE", "users/app", ""),
        ("PUT", "policies/%2F/p", '{"pattern": "", "definition": {"max-length": 1}}'),
        ("POST", "exchanges/%2F/amq.default/publish", publication),
    ]:
        assert "warm standby" in west.http(method, path, 400, body)
    assert "warm standby" in west.http("GET", "shovels")

    # A queue with a longer expiry has gone on the primary, so that of the first has passed on the standby.
    east.declare("unused", "classic", expires=1500)
    assert eventually(lambda: '"unused"' not in east.http("GET", "queues?columns=name"), WAIT)
    deleted = west.http("GET", "history?event=queue.deleted")
    assert "doomed" in deleted and "warren-standby" in deleted and "in-use" not in deleted
    east.channel.queue_delete("in-use")
    east.channel.queue_delete("private")


def test_the_lag_and_what_is_not_covered_are_shown(west: Region) -> None:
    west.await_state("following")
    text = west.run("ctl", "standby_replication_status")
    assert "Lag: " in text and "classic queue 'orders' in vhost 'shop'" in text and "ha-mode" in text
    assert "'mirrored'" not in text and SECRET not in text
    assert json.loads(west.run("standby", "status", "--formatter", "json")).keys() == west.status().keys()
    metrics = west.run("diagnostics", "metrics")
    assert all(f"\nwarren_standby_{name} " in metrics for name in ("following", "lag_seconds", "lag_bytes"))
    assert "standby" in west.problems()
