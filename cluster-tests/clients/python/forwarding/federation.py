"""Federated exchanges and queues. The peer may be a RabbitMQ."""

from harness.wait import until
from scenario import HOST, collect

from .site import TIMEOUT, Site, refusing_port


def subscribe(site: Site, key: str) -> None:
    site.channel.exchange_declare("x", "topic", durable=True)
    site.queue("q")
    site.channel.queue_bind("q", "x", key)


def await_mirrored(site: Site, *keys: str) -> None:
    def mirrored() -> list[str]:
        bindings = site.api("GET", f"bindings/{site.v}")
        return sorted(item["routing_key"] for item in bindings if item["destination_type"] == "exchange")

    until(mirrored, lambda found: found == list(keys))


def await_consumers(site: Site, count: int) -> None:
    until(lambda: site.channel.queue_declare("q", passive=True).method.consumer_count == count)


def federate_exchange(down: Site, up: Site) -> None:
    subscribe(down, "a.*")
    down.policy("^x$", federation_upstream_pattern="^u")
    down.upstream(up.address)
    down.links(1)
    up.publish("c.d", exchange="x")
    up.publish("a.b", exchange="x")
    [(method, properties, _)] = down.take("q")
    [hop] = properties.headers["x-received-from"]
    assert (method.routing_key, hop["exchange"]) == ("a.b", "x") and "guest" not in hop["uri"]
    down.channel.queue_bind("q", "x", "e")
    down.channel.queue_unbind("q", "x", "a.*")
    await_mirrored(up, "e")


def test_an_exchange_follows_its_bindings(home: Site, peer: Site) -> None:
    federate_exchange(home, peer)
    [queue] = peer.api("GET", f"queues/{peer.v}")
    assert queue["name"] == f"federation: x -> {home.api('GET', 'cluster-name')['name']}"
    with refusing_port() as port:
        home.upstream(f"amqp://u:hunter2@{HOST}:{port}")
        [link] = home.links(1, "error")
        assert link["id"] in home.ctl("federation_status", "--only-down") and "hunter2" not in str(link)
        assert len(home.api("GET", f"federation-links/{home.v}/state/down")) == 1
        peer.publish("e", exchange="x", headers={"x-received-from": [{}]})
        peer.publish("e", range(20), "x")
        assert until(lambda: peer.depth(queue["name"]), lambda depth: depth >= 20) == 20
        home.channel.queue_bind("q", "x", "f")
        home.upstream(peer.address)
        home.expect("q", range(20))
    await_mirrored(peer, "e", "f")
    home.ctl("restart_federation_link", link["id"])
    until(lambda: home.links(1)[0]["forwarded"] == 0)
    home.api("DELETE", f"policies/{home.v}/p")
    until(lambda: not peer.api("GET", f"queues/{peer.v}"))
    await_mirrored(peer)


def test_a_link_and_a_shovel_bind_an_exchange_that_was_declared_anew(home: Site, peer: Site) -> None:
    subscribe(home, "k")
    home.policy("^x$")
    home.upstream(peer.address)
    home.links(1)
    home.shovel(src_uri=peer.uri, src_exchange="x", src_exchange_key="k", dest_queue="shovelled")
    home.shovel_status(state="running")

    peer.channel.exchange_delete("x")
    peer.channel.exchange_declare("x", "topic", durable=True)
    until(lambda: peer.api("GET", f"exchanges/{peer.v}/x/bindings/source"), lambda bindings: len(bindings) == 2)
    peer.publish("k", range(5), "x")
    home.expect("q", range(5))
    home.expect("shovelled", range(5))


def test_a_queue_at_a_lost_upstream_is_a_finding_until_it_is_forgotten(home: Site, peer: Site) -> None:
    def findings() -> list[dict]:
        found = home.api("GET", "health/findings")["findings"]
        return [item for item in found if item["problem"] == "stranded_upstream_queue" and home.vhost in item["reason"]]

    subscribe(home, "#")
    home.policy("^x$")
    with peer.sibling("-old") as old:
        home.upstream(old.uri)
        home.links(1)
        [queue] = old.api("GET", f"queues/{old.v}")
    home.upstream(peer.uri)
    [finding] = until(findings)
    assert f"'{queue['name']}'" in finding["reason"] and "guest" not in str(finding)

    home.ctl("forget_upstream_queue", queue["name"])
    until(lambda: not findings())
    home.links(1)


def test_a_former_queue_is_drained_with_the_present_credentials(home: Site, peer: Site) -> None:
    user = f"users/{peer.v}"
    peer.api("PUT", user, {"password": "old", "tags": ""})
    peer.api("PUT", f"permissions/{peer.v}/{peer.v}", {"configure": ".*", "write": ".*", "read": ".*"})
    subscribe(home, "#")
    home.policy("^x$")
    home.upstream(peer.uri.replace("guest:guest", f"{peer.v}:old"))
    home.links(1)
    [former] = peer.api("GET", f"queues/{peer.v}")

    peer.api("DELETE", user)
    home.links(1, "error")
    peer.publish("k", range(20), "x")
    peer.await_depth(former["name"], 20)

    home.upstream(peer.uri, exchange="y")
    home.expect("q", range(20))
    until(lambda: former["name"] not in [queue["name"] for queue in peer.api("GET", f"queues/{peer.v}")])


def test_the_upstream_exchange_checks_hops(home: Site) -> None:
    arguments = {"x-max-hops": 2, "x-downstream-name": "c", "x-downstream-vhost": "v"}
    home.channel.exchange_declare("x", "x-federation-upstream", durable=True, arguments=arguments)
    home.queue("q")
    home.channel.queue_bind("q", "x")
    downstream, other = ({"cluster-name": "c", "vhost": vhost} for vhost in "vw")
    for number, path in enumerate([[downstream], [other, other], [other], [], "malformed"]):
        home.publish("k", range(number, number + 1), "x", headers={"x-received-from": path})
    home.expect("q", range(2, 5))


def test_the_peer_federates_an_exchange(home: Site, peer: Site) -> None:
    federate_exchange(peer, home)


def test_a_ring_delivers_once_within_the_hop_limit(home: Site) -> None:
    with home.sibling("-y") as y, home.sibling("-z") as z:
        ring = [(y, home), (z, y), (home, z)]
        for hops, bindings, last in [(5, ["#", "#"], range(2)), (1, ["#"], range(1, 2))]:
            for down, up in ring:
                subscribe(down, "#")
                down.upstream(up.local, max_hops=hops)
                down.policy("^x$")
            for site, _ in ring:
                # A link that has forwarded something still has the previous hop limit.
                until(lambda site=site: site.links(1)[0]["forwarded"] == 0)
            for site, _ in ring:
                await_mirrored(site, *bindings)
            home.publish("k", exchange="x")
            home.expect("q", range(1))
            y.expect("q", range(1))
            # The second message follows the first one's path, so nothing of the first can come after it.
            y.publish("k", range(1, 2), "x")
            y.expect("q", range(1, 2))
            z.expect("q", last)
            if hops > 1:
                home.expect("q", range(1, 2))


def test_a_queue_takes_messages_only_on_demand(home: Site, peer: Site) -> None:
    peer.fill("q", 300)
    home.queue("q", x_queue_type="quorum")
    for down, up in [(home, peer), (peer, home)]:
        down.upstream(up.uri, prefetch_count=20)
        down.policy("^q$")
        down.links(1)
    assert (home.depth("q"), peer.depth("q")) == (0, 300)
    here = []
    tag = home.channel.basic_consume("q", lambda _c, _m, properties, _b: here.append(properties), auto_ack=True)
    collect(home.channel.connection, here, 300, TIMEOUT)
    assert [[hop["visit-count"] for hop in got.headers["x-received-from"]] for got in here] == [[1]] * 300
    assert here[0].headers["x-original-routing-key"] == "q"

    there = []
    peer.channel.basic_consume("q", lambda *delivery: there.append(delivery), auto_ack=True)
    await_consumers(peer, 2)
    peer.publish("q", range(20))
    collect(peer.channel.connection, there, 20, TIMEOUT)
    assert len(there) == 20
    home.channel.basic_cancel(tag)
    await_consumers(peer, 1)
    home.publish("q", range(20))
    collect(peer.channel.connection, there, 40, TIMEOUT)
    assert len(there) == 40


def test_a_set_overrides_its_upstreams(home: Site, peer: Site) -> None:
    peer.fill("other", 5)
    home.queue("q")
    home.upstream(peer.uri)
    home.upstream(peer.uri, "unused")
    home.set("federation-upstream-set", "set", [{"upstream": "up", "queue": "other"}])
    home.policy("^q$", federation_upstream_set="set")
    assert home.links(1)[0]["upstream_queue"] == "other"
    home.expect("q", range(5))
    both = {"pattern": "q", "definition": {"federation-upstream": "up", "federation-upstream-set": "set"}}
    assert home.request("PUT", f"policies/{home.v}/both", both)[0] == 400
    status, reply = home.request("PUT", f"parameters/federation-upstream-set/{home.v}/s", {"value": [{"hops": 1}]})
    assert status == 400 and "upstream" in reply["reason"] and "hops" in reply["reason"]


def test_a_link_returns_after_its_upstream_was_lost(home: Site, peer: Site) -> None:
    subscribe(home, "#")
    with home.events() as event:
        home.upstream(peer.uri)
        home.policy("^x$")
        event("federation.link.status", status="running", exchange="x", upstream="up")
        peer.api("DELETE", f"vhosts/{peer.v}")
        assert event("federation.link.status", status="error")["error"]
        peer = peer.sibling("")
        await_mirrored(peer, "#")
        home.links(1)
        peer.publish("k", range(5), "x")
        home.expect("q", range(5))
        home.api("DELETE", f"policies/{home.v}/p")
        event("federation.link.removed", exchange="x")
