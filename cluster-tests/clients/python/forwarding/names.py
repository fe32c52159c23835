"""Two clusters that were installed alike read one exchange, which is in a further virtual host of the peer."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.wait import until

from .site import Site, alone

SHARED = "has another consumer"


@pytest.fixture
def hub(peer: Site) -> Iterator[Site]:
    with peer.sibling("-hub") as site:
        site.channel.exchange_declare("x", "topic", durable=True)
        site.channel.confirm_delivery()
        yield site


def name_of(site: Site) -> str:
    return site.api("GET", "cluster-name")["name"]


def define(site: Site, uri: str) -> None:
    site.upstream(uri)
    site.shovel(src_uri=uri, src_exchange="x", src_exchange_key="#", dest_queue="shovelled")


def read(site: Site, hub: Site) -> None:
    """Starts a link and a shovel."""
    site.channel.exchange_declare("x", "topic", durable=True)
    site.queue("linked", "shovelled", x_queue_type="quorum")
    site.channel.queue_bind("linked", "x", "#")
    site.policy("^x$")
    define(site, hub.uri)


def await_running(site: Site) -> None:
    site.links(1)
    site.shovel_status(state="running")


def await_clash(site: Site) -> None:
    until(lambda: site.links(1, "error"), lambda links: SHARED in links[0]["error"])
    until(site.shovel_status, lambda status: SHARED in status.get("reason", ""))


def expect(site: Site, numbers: range) -> None:
    for queue in ["linked", "shovelled"]:
        site.expect(queue, numbers)


def queues(hub: Site) -> list[str]:
    return sorted(queue["name"] for queue in hub.api("GET", f"queues/{hub.v}"))


@alone
def test_each_gets_every_message_even_after_an_import(home: Site, peer: Site, hub: Site) -> None:
    own = name_of(peer)
    peer.api("POST", "definitions", home.api("GET", "definitions"))
    assert name_of(home) != name_of(peer) == own

    for site in [home, peer]:
        read(site, hub)
        await_running(site)
    hub.publish("k", range(20), "x")
    for site in [home, peer]:
        expect(site, range(20))


@alone
def test_the_second_of_one_name_fails_until_it_is_renamed(home: Site, peer: Site, hub: Site) -> None:
    own = name_of(peer)
    peer.api("PUT", "cluster-name", {"name": name_of(home)})
    read(home, hub)
    await_running(home)
    read(peer, hub)
    await_clash(peer)
    hub.publish("k", range(20), "x")
    expect(home, range(20))

    peer.api("PUT", "cluster-name", {"name": own})
    await_running(peer)
    hub.publish("k", range(20, 40), "x")
    for site in [home, peer]:
        expect(site, range(20, 40))


@alone
def test_a_restored_cluster_takes_over_the_backlog(home: Site, peer: Site, hub: Site, tmp_path: Path) -> None:
    read(home, hub)
    await_running(home)
    original = queues(hub)
    home.tool("backup", "create", tmp_path / "backup")

    # The original loses its upstream, where messages then wait.
    define(home, hub.uri.replace(":guest", ":wrong"))
    until(lambda: not any(hub.channel.queue_declare(queue, passive=True).method.consumer_count for queue in original))
    hub.publish("k", range(20), "x")

    peer.tool("backup", "restore", tmp_path / "backup", "--vhost", home.vhost, "--remote-links")
    expect(peer, range(20))
    assert queues(hub) == original and name_of(peer) != name_of(home)


@alone
def test_a_promoted_standby_takes_over_the_queues(home: Site, peer: Site, hub: Site) -> None:
    read(home, hub)
    await_running(home)
    original = queues(hub)
    peer.tool("standby", "follow", home.url, "--vhost", home.vhost)
    until(lambda: peer.api("GET", "standby")["state"] == "following")

    # The old primary still reads the queues, until it follows the new one.
    peer.tool("standby", "promote")
    await_clash(peer)
    home.tool("standby", "follow", peer.url, "--vhost", home.vhost, "--discard")
    await_running(peer)
    hub.publish("k", range(20), "x")
    peer.use(peer.node)
    expect(peer, range(20))

    until(lambda: home.api("GET", "standby")["state"] == "following")
    home.tool("standby", "promote", "--planned")
    await_running(home)
    assert queues(hub) == original and name_of(peer) != name_of(home)
