"""Shovels and transfers under alarms, maintenance and the loss of their node."""

import os
import signal
from urllib.parse import quote

from freezing import freeze
from harness.wait import until

from .moves import transfer
from .site import Site, alone


def test_a_shovel_waits_at_the_quota(home: Site) -> None:
    home.fill("a", 10)
    home.queue("b")
    home.api("PUT", f"vhost-limits/{home.v}/max-bytes", {"value": 0})
    home.shovel(src_queue="none", dest_queue="b")
    home.shovel_status(state="blocked")
    home.shovel(src_queue="a", dest_queue="b")
    until(lambda: home.shovel_status(state="blocked"), lambda status: status["pending"] == 10)
    assert home.depth("b") == 0
    home.api("DELETE", f"vhost-limits/{home.v}/max-bytes")
    home.expect("b", range(10))


def test_a_blocked_link_does_not_use_up_the_delivery_limit_of_its_upstream(home: Site, peer: Site) -> None:
    peer.fill("q", 1, x_queue_type="quorum", x_delivery_limit=12)
    for _ in range(10):
        peer.channel.basic_reject(until(lambda: peer.channel.basic_get("q")[0]).delivery_tag)

    home.queue("q")
    got = []
    home.channel.basic_consume("q", lambda *delivery: got.append(delivery[-1]), auto_ack=True)
    home.api("PUT", f"vhost-limits/{home.v}/max-bytes", {"value": 0})
    home.policy("^q$")
    home.upstream(peer.uri)
    peer.await_depth("q", 0)

    [consumer] = until(lambda: peer.api("GET", f"consumers/{peer.v}"))
    peer.api("DELETE", "connections/" + quote(consumer["channel_details"]["connection_name"], safe=""))
    until(lambda: home.links(1, "error"), lambda links: "stopped reading" in links[0]["error"])
    peer.await_depth("q", 1)

    home.api("DELETE", f"vhost-limits/{home.v}/max-bytes")
    until(lambda: home.channel.connection.process_data_events(0.1) or got)
    assert got[0] == b"0"
    home.links(1)


@alone
def test_a_blocked_destination_holds_bounded_memory(home: Site, peer: Site) -> None:
    home.shovel(src_queue="a", dest_uri=peer.uri, dest_queue="b")
    home.shovel_status(state="running")
    peer.ctl("set_vm_memory_high_watermark", "0")
    try:
        for _ in range(80):
            home.channel.basic_publish("", "a", bytes(1 << 20))
        status = until(lambda: home.shovel_status(state="blocked"), lambda s: s["pending"] + s["remaining_unacked"] > 30)
        assert status["pending"] < 50
    finally:
        peer.ctl("set_vm_memory_high_watermark", "0.6")
    home.shovel_status(state="running", forwarded=80)
    peer.await_depth("b", 80)


@alone
def test_a_source_is_not_empty_while_dead_letters_wait_in_an_outbox(home: Site, peer: Site) -> None:
    first, _, last = home.nodes
    home.use(last)
    # The target is to be away with its node.
    home.policy("^dead$", ha_mode="exactly", ha_params=1)
    home.queue("dead")
    home.use(first)
    home.fill("q", 1, x_queue_type="quorum", x_dead_letter_exchange="", x_dead_letter_routing_key="dead")
    freeze(last["pid"])
    try:
        home.channel.basic_reject(home.channel.basic_get("q")[0].delivery_tag, requeue=False)
        until(lambda: any(node.get("outboxes") for node in home.api("GET", "nodes")))
        assert "wait in its outbox" in transfer(peer, home, "--once", "--queue-pattern", "^q$", status=75)
    finally:
        os.kill(last["pid"], signal.SIGCONT)
    transfer(peer, home)
    peer.expect("dead", range(1))


@alone
def test_a_shovel_leaves_a_drained_or_killed_node(home: Site, peer: Site) -> None:
    def moved_from(name: str) -> dict:
        status = until(lambda: home.shovel_status(remaining="unlimited"), lambda status: status["node"] != name)
        return next(node for node in home.nodes if node["name"] == status["node"])

    home.fill("a", 2000, x_queue_type="quorum")
    peer.queue("b")
    peer.policy("b", max_length=500, overflow="reject-publish")
    home.shovel(src_queue="a", dest_uri=peer.uri, dest_queue="b", src_prefetch_count=100)
    first = moved_from("")
    home.use(first)
    home.ctl("drain")
    second = moved_from(first["name"])
    home.ctl("revive")
    home.shovel_status(node=second["name"], pending=100)
    os.kill(second["pid"], signal.SIGKILL)
    moved_from(second["name"])
    peer.api("DELETE", f"policies/{peer.v}/p")
    until(lambda: home.api("GET", f"queues/{home.v}/a").get("messages") == 0)
    got = [int(body) for _, _, body in peer.take("b", peer.depth("b"))]
    assert set(got) == set(range(2000)) and len(got) <= 2100
