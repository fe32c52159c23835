"""West rehearses a failover while east serves, and is restarted meanwhile."""

import json

from backup.site import REFUSED, UNAVAILABLE, WAIT
from harness.wait import eventually

from standby.region import Region


def shovels(region: Region) -> dict[str, str]:
    """Why each shovel is off, or else its state."""
    return {shovel["name"]: shovel.get("reason") or shovel["state"] for shovel in json.loads(region.http("GET", "shovels"))}


def without_consumers(region: Region) -> list[str]:
    return [found["name"] for found in json.loads(region.http("GET", "attention")) if found["problem"] == "no_consumers"]


def test_a_drill_begins_with_the_links_named(east: Region, west: Region) -> None:
    source = {"src-uri": f"amqp://guest:guest@127.0.0.1:{east.nodes[0]['amqp']}", "src-queue": east.declare("incoming", "quorum")}
    shovel = {**source, "dest-uri": "amqp://", "dest-queue": east.declare("payments", "quorum")}
    east.run("ctl", "set_parameter", "shovel", "intake", json.dumps(shovel))
    west.catch_up()
    assert west.status()["remote_links"] == ["shovel 'intake' in vhost '/'"]

    west.run("standby", "promote", "--drill", "--planned", status=REFUSED, says="cannot be --planned")
    west.run("standby", "promote", "--drill", says="shovel 'intake'")
    west.publish("payments", ["rehearsed"])
    assert any("drill" in found["reason"] for found in json.loads(west.http("GET", "health/findings"))["findings"])


def test_its_links_stay_off_after_a_restart(east: Region, west: Region) -> None:
    assert eventually(lambda: shovels(west)["move"] == "running", WAIT), shovels(west)
    assert "drill" in shovels(west)["intake"] and "drill" in shovels(west)["configured"]
    west.http("GET", "health/checks/is-primary", 503)
    east.publish("incoming", ["real"] * 20)
    east.await_depth("payments", 20)

    east.run("standby", "follow", west.url(), "--discard", status=UNAVAILABLE, says="is in a drill")
    east.await_depth("payments", 20)

    west.run("standby", "follow", east.url(), "--discard", "--vhost", "shop", status=UNAVAILABLE, says="must be named again")
    east.run("ctl", "clear_parameter", "shovel", "intake")
    west.run("standby", "follow", east.url(0), east.url(1), "--discard")
    west.catch_up()
    assert not west.status()["drill"]
    assert "payments" in without_consumers(east) and without_consumers(west) == []
    assert eventually(lambda: west.definitions() == east.definitions(), WAIT)


def test_a_drill_becomes_a_failover_after_a_restart(east: Region, west: Region) -> None:
    west.run("standby", "promote", "--drill")
    west.run("standby", "promote", says="was in a drill")
    assert eventually(lambda: shovels(west)["configured"] == "running", WAIT), shovels(west)
    west.http("GET", "health/checks/is-primary")

    west.run("standby", "follow", east.url(0), east.url(1), "--discard")
    west.catch_up()
