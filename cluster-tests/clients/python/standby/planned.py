"""West takes over from east, with nothing lost."""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

import paho.mqtt.client as mqtt
import pika
from backup import contents
from backup.site import UNAVAILABLE, WAIT, same
from harness.api import send
from harness.ctl import run_ctl
from harness.wait import eventually
from scenario import HOST, get_within

from standby.region import SECRET, Region
from standby.relay import Relay

TIMED_OUT = 75


def test_it_is_refused_while_messages_are_not_covered(east: Region, west: Region) -> None:
    assert east.channel.is_open
    west.run("standby", "promote", "--planned", status=UNAVAILABLE, says="would be lost")

    for vhost in ("/", "shop"):
        east.run("ctl", "set_policy", "-p", vhost, "all", "", '{"ha-mode": "all"}', "--apply-to", "classic_queues")
    assert eventually(lambda: not west.status()["uncovered_queues"], WAIT), west.status()
    west.run("standby", "promote", "--planned", "--own-url", west.url(login="dr:wrong"), status=UNAVAILABLE, says="--own-url")
    assert east.depth("dead") == 3, "no client was closed"


def test_it_is_refused_while_dead_letters_are_not_covered(east: Region, west: Region) -> None:
    east.declare("full", "quorum", max_length=1, overflow="reject-publish")
    route = {"dead_letter_exchange": "", "dead_letter_routing_key": "full", "dead_letter_strategy": "at-least-once"}
    east.publish(east.declare("deleted", "quorum", message_ttl=0, overflow="reject-publish", **route), ["letter"] * 200)
    assert eventually(lambda: east.depth("full") and not east.depth("deleted"), WAIT)
    east.channel.queue_delete("deleted")
    west.run("standby", "promote", "--planned", status=UNAVAILABLE, says="a deleted queue has yet to forward")

    # Once the letters are gone, the command gets as far as its next check.
    east.channel.queue_delete("full")
    command = west.command("standby", "promote", "--planned", "--own-url", west.url(login="dr:wrong"))
    assert eventually(lambda: "--own-url" in run_ctl(command, status=None).stderr, WAIT)


def test_the_primary_is_not_stopped_while_a_queue_has_no_leader(east: Region, west: Region) -> None:
    east.connect(2).queue_declare("stuck", durable=True, arguments={"x-queue-type": "quorum", "x-quorum-initial-group-size": 1})
    os.kill(east.nodes[2]["pid"], signal.SIGSTOP)
    try:
        east.channel.exchange_declare("after-the-election", durable=True)
        west.run("standby", "promote", "--planned", "--timeout", 6, status=TIMED_OUT)
    finally:
        os.kill(east.nodes[2]["pid"], signal.SIGCONT)
    east.channel.queue_delete("stuck")


def leave_will(region: Region) -> mqtt.Client:
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
    client.username_pw_set("guest", "guest")
    client.will_set("will", "gone", qos=1)
    client.connect(HOST, region.nodes[0]["mqtt"])
    assert eventually(lambda: client.loop(0.1) == 0 and client.is_connected(), WAIT)
    return client


def yields_behind_a_balancer(region: Region) -> bool:
    """Whether it passes a load balancer's check while it yields, so that its standby can copy the rest."""
    if region.status()["state"] != "yielding":
        return False
    reply = send(region.nodes[-1]["http"], "GET", "health/checks/is-primary", login="")
    return reply.status == HTTPStatus.OK and region.status()["state"] == "yielding"


def test_the_primary_serves_again_if_an_uncovered_queue_fills_meanwhile(east: Region, west: Region) -> None:
    east.run("ctl", "set_policy", "plain", "^(wills|late|replies)$", '{"ha-mode": "exactly", "ha-params": 1}', "--priority", 9, node=0)
    east.channel.queue_bind(east.declare("wills", "classic"), "amq.topic", "will")
    east.declare("late", "classic")
    client = leave_will(east)

    # The link through this relay is first used after the check for messages, and before any client is closed.
    with socket.create_server((HOST, 0)) as listener:
        url = f"http://dr:{SECRET}%2F@{HOST}:{listener.getsockname()[1]}"
        with subprocess.Popen(west.command("standby", "promote", "--planned", "--own-url", url), stderr=subprocess.PIPE, text=True) as command:
            listener.settimeout(WAIT)
            first = listener.accept()[0]
            east.publish("late", ["confirmed"])
            with Relay(listener, west.nodes[0]["http"]) as relay:
                relay.serve(first)
                assert eventually(lambda: yields_behind_a_balancer(east), WAIT)
                assert "queue 'late'" in command.communicate()[1]
                east.await_state("primary")

    assert command.returncode == UNAVAILABLE
    channel = east.connect(2)
    assert channel.queue_delete("late").method.message_count == 1
    assert get_within(channel, "wills", WAIT)[2] == b"gone"
    channel.basic_ack(0, multiple=True)
    channel.queue_purge("wills")
    client.disconnect()
    west.catch_up()
    west.refuses_clients()


def test_the_roles_are_swapped_under_load(east: Region, west: Region) -> None:
    lines = {row["name"]: east.export(row["name"]) for row in east.rows("list_queues", "name")}
    events = asyncio.run(contents.read_events(east))
    east.declare("busy", "quorum")
    definitions = east.definitions()
    confirmed = []

    # Neither a will nor the messages of a queue that ends with its consumer stand in the way.
    client = leave_will(east)
    requester = east.connect(1)
    requester.basic_consume(requester.queue_declare("replies", auto_delete=True).method.queue, lambda *_: None)
    east.publish("replies", ["unacknowledged"])

    def publish() -> None:
        east.channel.confirm_delivery()
        with contextlib.suppress(pika.exceptions.AMQPError):
            while True:
                east.channel.basic_publish("", "busy", str(len(confirmed)))
                confirmed.append(str(len(confirmed)))

    pool = ThreadPoolExecutor()
    publishing = pool.submit(publish)
    assert eventually(lambda: confirmed, WAIT)
    assert "Nothing is missing:" in west.run("standby", "promote", "--planned", says="began empty here: 'wills'")
    publishing.result(WAIT)
    client.disconnect()

    assert west.bodies("busy") in (confirmed, [*confirmed, str(len(confirmed))])
    assert west.definitions() == definitions
    for name, expected in lines.items():
        same(west.export(name), expected)
    assert asyncio.run(contents.read_events(west)) == events
    contents.check_mqtt(west)
    contents.check_job_queues(west)
    contents.check_unwritten_stream(west)
    assert west.channel.basic_get("paused")[0] is None
    west.publish("from", ["shovelled"])
    west.await_depth("to", 1)
    west.http("GET", "health/checks/is-primary")

    east.catch_up()
    east.refuses_clients()
