"""`warren transfer` from the peer, which may be a RabbitMQ."""

import base64
import json
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

from harness.wait import until
from scenario import HOST, consume_within

from .site import TIMEOUT, Site, alone


def pace(source: Site) -> list[str]:
    """RabbitMQ's statistics lag by seconds."""
    return ["--interval", "0.3", "--settle", "0.3"] if "warren" in source.node else ["--interval", "2"]


def command(home: Site, peer: Site, *more: str, target: str = "", source: str = "") -> list[str]:
    clusters = ["--source", source or peer.url, "--target", target or home.address]
    return ["transfer", *more, *clusters, "--vhost", peer.vhost, *pace(peer)]


def orphan(site: Site, upstream: Site, *queues: str) -> dict:
    """Makes federated queues with 100 messages, and returns the upstream parameters."""
    site.upstream(upstream.uri)
    site.policy("^f")
    for queue in queues:
        site.fill(queue, 100)
    site.links(len(queues))
    until(lambda: sum(item.get("messages", 0) for item in site.api("GET", f"queues/{site.v}")) == 100 * len(queues))
    return site.parameters("federation-upstream")


def saved(site: Site, upstreams: dict) -> bool:
    assert "amqp://" not in json.dumps(site.api("GET", "global-parameters"))
    return upstreams["up"]["uri"] in json.dumps(site.parameters("federation-upstream-set"))


def assert_restored(site: Site, upstreams: dict) -> None:
    assert site.parameters("federation-upstream") == upstreams
    assert not site.parameters("shovel") and not saved(site, upstreams)


def test_federated_queues_are_drained(home: Site, peer: Site) -> None:
    names = ["f 1", "f%2", "f/3"]
    with home.sibling("-up") as up, peer.sibling(" %/") as other, home.sibling("-new") as renamed:
        up.fill("f 1", 7)
        upstreams = orphan(peer, up, *names)
        orphan(other, up, "f")
        peer.fill("plain", 3)
        words = command(home, peer, "--max-active", "2", "--vhost", other.vhost)
        words += ["--target-vhost-map", f"{other.vhost}={renamed.vhost}"]
        assert "would disable upstream" in home.warren(*words, "--dry-run")
        assert_restored(peer, upstreams)
        assert not home.api("GET", f"queues/{home.v}")
        *rounds, summary = home.warren(*words, "--progress", "json").splitlines()
        assert max(json.loads(line)["active"] for line in rounds) == 2 and "grew by 400, of which 0 " in summary
        assert "forwarded 400" in summary, summary
        for name in names:
            home.expect(name, range(100))
        assert (renamed.depth("f"), up.depth("f 1"), peer.depth("plain")) == (100, 7, 3)
        assert_restored(peer, upstreams)


@contextmanager
def proxy(site: Site, may_answer: Callable[[str, str], bool]) -> Iterator[str]:
    """A `--source` for the site's API. `may_answer` gets each method and path once the site has replied."""

    class Proxy(BaseHTTPRequestHandler):
        def relay(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers.get("content-length", 0))) or "null")
            status, reply = site.request(self.command, self.path.removeprefix("/api/"), body)
            if may_answer(self.command, self.path):
                self.send_response_only(status)
                self.send_header("connection", "close")
                self.end_headers()
                self.wfile.write(b"" if reply is None else json.dumps(reply).encode())

        do_GET = do_POST = do_PUT = do_DELETE = relay

    with HTTPServer((HOST, 0), Proxy) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"guest:guest@{HOST}:{server.server_port}"
        finally:
            server.shutdown()


def test_it_may_be_killed_after_every_change(home: Site, peer: Site) -> None:
    upstreams = orphan(peer, home, "f1", "f2")
    seen = set()

    def kill_at_a_new_change(method: str, path: str) -> bool:
        if method in ("GET", "POST") or (method, path) in seen:
            return True
        seen.add((method, path))
        process.kill()
        return False

    with proxy(peer, kill_at_a_new_change) as source:
        words = command(home, peer, "--progress", "none", source=source)
        while (process := subprocess.Popen(home.node["warren"] + words)).wait() < 0:
            assert peer.parameters("federation-upstream") or saved(peer, upstreams)
    assert (process.returncode, len(seen)) == (0, 8)
    home.expect("f1", range(100))
    home.expect("f2", range(100))
    assert_restored(peer, upstreams)


def test_an_edited_upstream_is_a_conflict(home: Site, peer: Site) -> None:
    upstreams = orphan(peer, home, "f")
    home.warren(*command(home, peer, "--once"), status=75)
    peer.links(0)
    assert "is disabled" in home.warren(*command(home, peer, "status"))
    peer.upstream(home.uri, prefetch_count=7)
    edited = peer.parameters("federation-upstream")
    assert "--prefer" in home.warren(*command(home, peer), status=65)
    assert saved(peer, upstreams)
    home.warren(*command(home, peer, "--prefer", "original"))
    assert_restored(peer, edited)


def test_a_failing_target_can_be_abandoned(home: Site, peer: Site) -> None:
    upstreams = orphan(peer, home, "f")
    home.warren(*command(home, peer, target=home.address.replace(":guest", ":wrong")), status=69)
    assert_restored(peer, upstreams)
    home.api("PUT", f"permissions/{home.v}/guest", {"configure": ".*", "write": "^$", "read": ".*"})
    said = home.warren(*command(home, peer, "--attempts", "1", "--deadline", "30"), status=69)
    assert "warren transfer restore" in said and not peer.parameters("federation-upstream")
    home.warren(*command(home, peer, "restore"))
    assert_restored(peer, upstreams)
    peer.await_depth("f", 100)


def test_what_would_loop_or_lose_is_refused(home: Site, peer: Site) -> None:
    upstreams = orphan(peer, home, "f")
    assert "--target-queue" in home.warren(*command(home, peer, target=peer.address), status=65)
    home.channel.queue_delete("f")
    home.queue("f", x_max_length=1)
    assert "x-max-length" in home.warren(*command(home, peer), status=65)
    assert_restored(peer, upstreams)
    peer.channel.exchange_declare("fx", durable=True)
    peer.links(2)
    assert "--interrupt-exchanges" in home.warren(*command(home, peer, "--allow-different-queues"), status=65)
    peer.channel.queue_declare("mine", exclusive=True)
    peer.queue("log", x_queue_type="stream")
    more = ["--interrupt-exchanges", "--all-queues", "--target-queue", "sink"]
    said = home.warren(*command(home, peer, *more, target=peer.address), status=69)
    assert 'Skipped queue "mine"' in said and 'Skipped queue "log"' in said
    peer.expect("sink", range(100))
    assert_restored(peer, upstreams)


def test_a_consumer_at_the_source_keeps_its_share(home: Site, peer: Site) -> None:
    upstreams = orphan(peer, home, "f")
    consumer = peer.connect()
    consumer.basic_qos(prefetch_count=30)
    _, held = consume_within(consumer, "f", 30, TIMEOUT)
    home.warren(*command(home, peer, "--once"), status=75)
    home.expect("f", range(30, 100))
    # No message is ready now, but those that are held may still come back.
    home.warren(*command(home, peer, "--once"), status=75)
    consumer.basic_ack(held[19][0].delivery_tag, multiple=True)
    consumer.connection.close()
    home.warren(*command(home, peer))
    home.expect("f", range(20, 30))
    assert (home.depth("f"), peer.depth("f")) == (0, 0)
    assert_restored(peer, upstreams)


def test_it_outlasts_a_failure_of_the_target(home: Site, peer: Site) -> None:
    upstreams = orphan(peer, home, "f")
    home.api("PUT", f"permissions/{home.v}/guest", {"configure": ".*", "write": "^$", "read": ".*"})
    words = home.node["warren"] + command(home, peer, "--attempts", "200")
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as run:
        assert any("the target could not be checked" in line and ": 403" in line for line in run.stdout)
        home.api("PUT", f"permissions/{home.v}/guest", {"configure": ".*", "write": ".*", "read": ".*"})
        run.communicate()
    assert run.returncode == 0
    home.expect("f", range(100))
    assert_restored(peer, upstreams)


@alone
def test_it_restores_an_upstream_that_release_0_2_saved(home: Site, peer: Site) -> None:
    upstreams = orphan(peer, home, "f")
    name = ".".join(base64.urlsafe_b64encode(part.encode()).decode().rstrip("=") for part in [peer.vhost, "up"])
    peer.api("PUT", f"global-parameters/warren-transfer-saved.{name}", {"value": upstreams["up"]})
    peer.api("DELETE", f"parameters/federation-upstream/{peer.v}/up")
    home.warren(*command(home, peer))
    home.expect("f", range(100))
    assert_restored(peer, upstreams)


@alone
def test_no_queue_slips_between_two_pages(home: Site, peer: Site) -> None:
    empty = [{"vhost": peer.vhost, "name": f"a{number:03}", "durable": True} for number in range(500)]
    peer.api("POST", "definitions", {"queues": [queue | {"auto_delete": False, "arguments": {}} for queue in empty]})
    peer.fill("orders", 5)

    def delete_one(_: str, path: str) -> bool:
        if path.startswith("/api/queues?page=1&"):
            peer.request("DELETE", f"queues/{peer.v}/a000")
        return True

    with proxy(peer, delete_one) as source:
        home.warren(*command(home, peer, "--all-queues", "--queue-pattern", "^orders$", source=source))
    home.expect("orders", range(5))


def test_dead_letters_with_their_own_keys_need_each_binding(home: Site, peer: Site) -> None:
    for site in (home, peer):
        site.channel.exchange_declare("dead", "direct", durable=True)
        site.queue("parked")
        site.channel.queue_bind("parked", "dead", "other")
    peer.channel.queue_bind("parked", "dead", "q")
    peer.channel.queue_declare("tap", exclusive=True)
    peer.channel.queue_bind("tap", "dead", "tapped")
    peer.fill("q", 1, x_dead_letter_exchange="dead")
    until(lambda: peer.api("GET", f"queues/{peer.v}/q").get("messages") == 1)

    words = command(home, peer, "--all-queues", "--queue-pattern", "^q$")
    assert "no binding with the key 'q'" in home.warren(*words, "--once", status=75)
    home.channel.queue_bind("parked", "dead", "q")
    home.warren(*words)
    home.expect("q", range(1))


def test_a_route_through_an_alternate_exchange_is_required(home: Site, peer: Site) -> None:
    for site in (home, peer):
        site.channel.exchange_declare("dead", "direct", durable=True, arguments={"alternate-exchange": "rest"})
        site.channel.exchange_declare("rest", "fanout", durable=True, arguments={"alternate-exchange": "dead"})
        site.queue("parked")
        site.channel.queue_bind("parked", "dead", "other")
    peer.channel.queue_bind("parked", "rest")
    peer.fill("q", 1, x_dead_letter_exchange="dead", x_dead_letter_routing_key="failed")
    until(lambda: peer.api("GET", f"queues/{peer.v}/q").get("messages") == 1)

    words = command(home, peer, "--all-queues", "--queue-pattern", "^q$")
    assert "has no binding for them" in home.warren(*words, "--once", status=75)
    home.channel.queue_bind("parked", "rest")
    home.warren(*words)
    home.expect("q", range(1))
