"""West is lost, east takes over and crashes meanwhile, and west comes back."""

import json
import os
import signal
import subprocess
import time

from backup.site import UNAVAILABLE, WAIT
from harness.wait import eventually
from scenario import get_within

from standby.region import Region, seconds


def kill(*nodes: dict) -> None:
    for node in nodes:
        os.kill(node["pid"], signal.SIGKILL)


def test_a_promotion_is_interrupted(east: Region, west: Region) -> None:
    west.publish(west.declare("work", "quorum"), ["acknowledged", "held", "ready"])
    west.channel.basic_ack(get_within(west.channel, "work", WAIT)[0].delivery_tag)
    assert get_within(west.channel, "work", WAIT)
    west.declare("single", "quorum", quorum_initial_group_size=1)

    # A queue that is still mirrored at the crash would keep its messages, and stand in the way of the next planned promotion.
    west.run("ctl", "clear_policy", "all")
    rows = west.rows("list_queues", "name", "type", "policy", "messages")
    plain = {row["name"] for row in rows if row["type"] == "classic" and row["policy"] == "single" and row["messages"] != 0}
    assert "classic" in plain, rows
    assert eventually(lambda: plain <= {queue["name"] for queue in east.status()["uncovered_queues"]}, WAIT), plain

    west.http("PUT", "users/leaver", 201, '{"password": "leaver", "tags": "administrator"}')
    west.http("PUT", "vhosts/closed", 201)
    west.http("PUT", "global-parameters/retired", 201, '{"value": 1}')
    east.http("PUT", "users/on-call", 201, '{"password": "on-call", "tags": "administrator"}')
    # East would give the queue replicas after its promotion, and it would then be covered.
    west.keep_one_copy("uncovered", "^plain$")
    east.catch_up()

    west.publish(west.declare("plain", "classic"), ["not covered"])
    confirmed_at = time.time()
    east.catch_up()
    kill(*west.nodes)
    (east.files / "times").write_text(json.dumps([confirmed_at, time.time()]))

    east.await_state("disconnected")
    assert eventually(lambda: "standby_behind" in east.problems(), WAIT)
    east.run("standby", "promote", "--planned", status=UNAVAILABLE, says="failed to reach")

    # The promotion cannot end while one queue's only node is down.
    (home,) = json.loads(east.http("GET", "queues/%2F/single"))["members"]
    east.nodes.sort(key=lambda node: node["name"] != home)
    kill(east.nodes[0])
    with subprocess.Popen(east.command("standby", "promote")):
        east.await_state("promoting")
        kill(*east.nodes[1:])


def test_it_ends_by_itself_after_the_crash(east: Region) -> None:
    east.await_state("primary")
    confirmed_at, killed_at = json.loads((east.files / "times").read_text())
    promotion = json.loads(east.run("ctl", "promote_warm_standby", "--formatter", "json", says="nothing stops"))
    assert confirmed_at < seconds(promotion["complete_until"]) < killed_at + 0.1
    assert any("began empty" in warning for warning in promotion["warnings"]), promotion

    deliveries = [get_within(east.channel, "work", WAIT) for _ in range(2)]
    assert [(body, method.redelivered) for method, _, body in deliveries] == [(b"held", True), (b"ready", False)]
    east.channel.basic_ack(0, multiple=True)
    assert (east.depth("work"), east.depth("plain"), east.depth("to")) == (0, 0, 1)
    assert len(json.loads(east.http("GET", "queues/%2F/work"))["members"]) == 3


def test_the_old_primary_follows_after_the_crash(east: Region, west: Region) -> None:
    deleted = ["users/leaver", "vhosts/closed", "global-parameters/retired"]
    for path in deleted:
        east.http("DELETE", path, 204)
    east.run("ctl", "set_permissions", "on-call", ".*", ".*", ".*")
    east.publish("work", ["east"])
    west.publish("work", ["west"])
    west.publish(west.declare("only-west", "quorum"), ["west"])
    west.run("standby", "follow", east.url(), status=UNAVAILABLE, says="--discard")
    west.run("backup", "create", west.files / "before-following")
    assert "on-call" in west.http("PUT", "standby", 200, json.dumps({"urls": [east.url()], "discard": True}))
    west.catch_up()
    for path in [*deleted, "users/on-call"]:
        assert eventually(lambda path=path: west.is_absent(path), WAIT), path

    # Created anew, a user is no longer east's own.
    east.http("DELETE", "users/on-call", 204)
    east.http("PUT", "users/on-call", 201, '{"password": "shared", "tags": ""}')
    west.catch_up()
    assert eventually(lambda: west.definitions() == east.definitions(), WAIT)

    east.publish("plain", ["given up"])
    west.run("standby", "promote", "--planned", status=UNAVAILABLE, says="--accept-uncovered")
    assert json.loads(west.http("POST", "standby/promote", 200, '{"planned": true, "accept_uncovered": true}'))["planned"]
    assert (west.bodies("work"), west.bodies("plain")) == (["east"], [])
    east.catch_up()
    # The snapshot that is taken next keeps the standby out.
    west.run("ctl", "set_user_tags", "dr")


def test_only_messages_change_after_a_snapshot(east: Region, west: Region) -> None:
    west.run("ctl", "set_user_tags", "dr", "administrator")
    west.publish("work", ["since"])
    # The primary renews its heartbeat for the first request that comes a second after the last renewal.
    time.sleep(1)
    for _ in range(3):
        east.catch_up()


def test_a_wiped_primary_is_not_followed(east: Region, west: Region) -> None:
    users = [user for user in east.definitions()["users"] if user["name"] == "dr"]
    west.http("POST", "definitions", 204, json.dumps({"users": users}))
    assert eventually(lambda: "wiped" in str(east.status()["error"]), WAIT), east.status()
    east.run("standby", "follow", west.url(), status=UNAVAILABLE, says="wiped")


def test_a_primary_that_was_set_back_is_not_followed(east: Region, west: Region) -> None:
    # The standby cannot log in until the primary's log is longer than it ever was.
    for count in range(500):
        west.http("PUT", f"global-parameters/filler-{count}", 201, '{"value": 1}')
    west.publish("work", ["another", "history"])
    assert east.status()["state"] == "disconnected"
    west.run("ctl", "set_user_tags", "dr", "administrator")

    east.await_state("halted")
    east.run("standby", "follow", west.url(), status=UNAVAILABLE, says="set back")

    assert "Nothing is missing up to" in east.run("standby", "promote")
    assert east.bodies("work") == ["east", "since"]
