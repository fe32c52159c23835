"""Shovels within a cluster and between two. The peer may be a RabbitMQ 4."""

import json
from datetime import UTC, datetime
from decimal import Decimal

import proton
from harness.wait import until
from proton.utils import BlockingConnection
from scenario import HOST

from .site import Site, alone, refusing_port


def test_delete_after_a_duration(home: Site) -> None:
    """First, so that the other cases run while it waits."""
    home.shovel(src_queue="a", dest_queue="b", src_delete_after_duration=1)
    until(lambda: not home.parameters("shovel"))


def test_unknown_names_and_a_large_prefetch_stop_no_shovel(home: Site, peer: Site) -> None:
    home.fill("a", 1)
    peer.queue("b")
    destination = {"dest_protocol": "amqp10", "dest_uri": peer.uri, "dest_address": "/queues/b"}
    names = {"dest_properties": {"region": "eu", "message_id": "m"}, "dest_message_annotations": {"a": "1", "x-b": "2"}}
    home.shovel(src_queue="a", src_prefetch_count=100_000, **destination, **names)
    [(_, properties, _)] = peer.take("b")
    assert (properties.message_id, properties.headers["x-b"], properties.headers.get("a")) == ("m", "2", None)


def test_messages_arrive_once_and_in_order(home: Site, peer: Site) -> None:
    home.fill("a", 5000, x_queue_type="quorum")
    home.queue("d", x_queue_type="quorum")
    home.shovel("local", src_protocol="local", src_queue="a", dest_protocol="local", dest_queue="b")
    home.shovel("push", src_queue="b", dest_uri=peer.uri, dest_queue="c")
    home.shovel("pull", src_uri=f"{peer.uri}?verify=verify_none&note=n", src_queue="c", dest_queue="d")
    home.expect("d", range(5000))
    status = home.shovel_status("pull", state="running", forwarded=5000, src_queue="c", remaining="unlimited")
    assert status["src_uri"] == peer.uri.replace("guest:guest@", "")
    assert f"pull\t{home.vhost}\tdynamic\trunning\tamqp091\t{status['src_uri']}" in home.ctl("shovel_status")
    assert len(home.api("GET", f"vhosts/{home.v}/connections")) == 1


def test_the_peer_runs_the_shovels(home: Site, peer: Site) -> None:
    home.fill("a", 100)
    home.queue("c")
    peer.shovel("pull", src_uri=home.uri, src_queue="a", dest_queue="b")
    peer.shovel("push", src_queue="b", dest_uri=home.uri, dest_queue="c")
    home.expect("c", range(100))


def test_properties_survive_and_hops_are_recorded(home: Site, peer: Site) -> None:
    home.queue("a", "c")
    peer.queue("bystander")
    extra = {"dest_add_forward_headers": True, "dest_add_timestamp_header": True}
    home.shovel("push", src_queue="a", dest_uri=peer.uri, dest_queue="b", **extra)
    home.shovel("pull", src_uri=peer.uri, src_queue="b", dest_queue="c", publish_properties={"app_id": "x"}, **extra)
    headers = {"s": "é", "b": b"\xff", "n": 2**40, "d": Decimal("1.5"), "l": [1, None], "t": {"k": True}}
    sent = headers | {"CC": ["bystander"], "at": datetime(2020, 1, 2, tzinfo=UTC)}
    home.publish("a", headers=sent, priority=3, expiration="600000", user_id="guest")
    [(_, got, _)] = home.take("c")
    assert (got.priority, got.expiration, got.delivery_mode, got.app_id, got.user_id) == (3, "600000", 2, "x", None)
    assert {key: got.headers[key] for key in headers} == headers
    assert got.headers["at"].year == 2020 and got.headers["x-shovelled-timestamp"] > 0
    hops = [(hop["shovel-name"], hop["src-queue"]) for hop in got.headers["x-shovelled"]]
    assert hops == [("pull", "b"), ("push", "a")]
    assert "guest" not in str(got.headers) and peer.depth("bystander") == 0
    home.channel.basic_publish("", "a", b"x" * 3_000_000)
    assert home.take("c")[0][2] == b"x" * 3_000_000


def test_amqp10_at_both_ends(home: Site, peer: Site) -> None:
    peer.queue("b")
    peer.channel.queue_bind("b", "amq.direct", "k")
    source = {"src_protocol": "amqp10", "src_uri": peer.uri, "src_address": "/queues/a", "src_prefetch_count": 50}
    destination = {"dest_protocol": "amqp10", "dest_uri": peer.uri, "dest_address": "/exchanges/amq.direct/k"}
    home.shovel(**source, **destination, dest_add_forward_headers=True, dest_application_properties={"added": "1"})
    home.shovel_status(state="running")
    peer.publish("a", range(500))
    peer.expect("b", range(500))
    client = BlockingConnection(peer.address, virtual_host=f"vhost:{peer.vhost}", timeout=60)
    annotations = {proton.symbol("x-opt-own"): 7}
    sent = proton.Message([1, "two"], durable=True, subject="s", properties={"own": 2}, annotations=annotations)
    client.create_sender("/queues/a").send(sent)
    got = client.create_receiver("/queues/b").receive()
    client.close()
    assert (got.body, got.durable, got.subject, got.properties) == ([1, "two"], True, "s", {"own": 2, "added": "1"})
    assert (got.annotations["x-opt-own"], got.annotations["x-opt-shovel-name"]) == (7, "s")


def test_the_subject_and_the_expiry_time_outlast_amqp091(home: Site, peer: Site) -> None:
    home.shovel("out", src_queue="a", dest_uri=peer.uri, dest_queue="b")
    home.shovel("back", src_uri=peer.uri, src_queue="b", dest_queue="c")
    for name in ["out", "back"]:
        home.shovel_status(name, state="running")
    client = BlockingConnection(home.address, virtual_host=f"vhost:{home.vhost}", timeout=60)
    client.create_sender("/queues/a").send(proton.Message("text", durable=True, subject="order", expiry_time=4_000_000_000.125))
    got = client.create_receiver("/queues/c").receive()
    client.close()
    assert (got.body, got.subject, got.expiry_time) == ("text", "order", 4_000_000_000.125)


def test_an_exchange_as_the_source(home: Site, peer: Site) -> None:
    peer.queue("q")
    peer.channel.queue_bind("q", "amq.topic", "#")
    home.shovel(src_exchange="amq.topic", src_exchange_key="a.*", dest_uri=peer.uri)
    home.shovel_status(state="running")
    home.publish("c.d", exchange="amq.topic")
    home.publish("a.b", exchange="amq.topic")
    assert peer.take("q")[0][0].routing_key == "a.b"
    home.ctl("delete_shovel", "s")
    until(lambda: not home.api("GET", f"queues/{home.v}"))


def test_a_stream_is_copied_once_over_either_protocol(home: Site, peer: Site) -> None:
    peer.queue("log", x_queue_type="stream")
    peer.channel.confirm_delivery()
    peer.publish("log", range(5))
    sources = {"amqp091": {"src_queue": "log"}, "amqp10": {"src_protocol": "amqp10", "src_address": "/queues/log"}}

    def define(uri: str, state: str) -> None:
        for name, source in sources.items():
            home.shovel(name, src_uri=uri, src_consumer_args={"x-stream-offset": "next"}, dest_queue=name, **source)
        for name in sources:
            until(lambda name=name: home.shovel_status(name), lambda status: state in status.get("reason", status["state"]))

    define(peer.uri, "running")
    for numbers in [range(5, 10), range(10, 15)]:
        define(peer.uri.replace(":guest", ":wrong"), "failed to connect")
        peer.publish("log", numbers)
        define(peer.uri, "running")
        for name in sources:
            home.expect(name, numbers)


def test_a_replaced_stream_with_the_same_messages_is_copied_again(home: Site, peer: Site) -> None:
    sources = {"amqp091": {"src_queue": "log"}, "amqp10": {"src_protocol": "amqp10", "src_address": "/queues/log"}}
    home.queue(*sources)
    peer.channel.confirm_delivery()
    for _ in range(2):
        peer.channel.queue_delete("log")
        peer.queue("log", x_queue_type="stream")
        peer.publish("log", range(5))
        for name, source in sources.items():
            home.shovel(name, src_uri=peer.uri, src_predeclared=True, src_consumer_args={"x-stream-offset": "first"}, dest_queue=name, **source)
            home.expect(name, range(5))


def test_delete_after_a_count(home: Site, peer: Site) -> None:
    home.queue("b")
    for site, uri in [(home, home.local), (peer, peer.uri)]:
        site.fill("a", 10, x_queue_type="quorum")
        for count in [0, 5]:
            home.shovel(src_uri=uri, src_queue="a", dest_queue="b", src_delete_after=count)
            until(lambda: not home.parameters("shovel"))
        home.expect("b", range(5))
        site.expect("a", range(5, 10))


def test_a_full_destination_loses_nothing(home: Site, peer: Site) -> None:
    home.fill("a", 200, x_queue_type="quorum", x_delivery_limit=1)
    peer.queue("b")
    peer.policy("b", max_length=10, overflow="reject-publish")
    home.shovel(src_queue="a", dest_uri=peer.uri, dest_queue="b", delete_after="queue-length", prefetch_count=100)
    home.shovel_status(state="flow", remaining=190, pending=100)
    home.publish("a", range(200, 300))
    peer.api("DELETE", f"policies/{peer.v}/p")
    until(lambda: not home.parameters("shovel"))
    assert sorted(int(body) for _, _, body in peer.take("b", 200)) == list(range(200))
    home.expect("a", range(200, 300))


def test_retries_reach_only_the_queue_that_refused(home: Site) -> None:
    ends = {
        "local": {"dest_exchange": "local"},
        "amqp091": {"dest_uri": home.uri, "dest_exchange": "amqp091"},
        "amqp10": {"dest_uri": home.uri, "dest_protocol": "amqp10", "dest_address": "/exchanges/amqp10"},
    }
    home.queue("dead")
    for name, end in ends.items():
        dead_letters = {"x_dead_letter_exchange": "", "x_dead_letter_routing_key": "dead"}
        home.queue(f"{name}-full", x_queue_type="quorum", x_max_length=5, x_overflow="reject-publish-dlx", **dead_letters)
        home.queue(f"{name}-free")
        home.channel.exchange_declare(name, "fanout")
        for queue in "full", "free":
            home.channel.queue_bind(f"{name}-{queue}", name)

        # Each message has an equal one.
        home.fill(name, 10)
        home.publish(name, range(10))
        home.shovel(name, src_queue=name, **end)
        home.shovel_status(name, state="flow")

        home.channel.queue_purge(f"{name}-full")
        until(lambda name=name: home.depth(f"{name}-full") >= 5)
        home.channel.queue_unbind(f"{name}-full", name)
        home.shovel_status(name, forwarded=20)
        assert home.depth(f"{name}-free") == 20
        assert sorted(int(body) for _, _, body in home.take(f"{name}-free", 20)) == sorted([*range(10)] * 2)
    assert home.depth("dead") == 0


def test_a_missing_destination_loses_nothing(home: Site, peer: Site) -> None:
    home.queue("a")
    for site, uri in [(home, home.local), (peer, peer.uri)]:
        home.shovel(src_queue="a", dest_uri=uri, dest_queue="b", dest_predeclared=True)
        assert "'b'" in home.shovel_status(state="terminated")["reason"]
        site.queue("b")
        home.shovel_status(state="running")
        site.channel.queue_delete("b")
        home.publish("a", range(3))
        home.shovel_status(state="terminated")
        site.queue("b")
        site.expect("b", range(3))


def test_messages_without_a_route_wait_and_stop_no_others(home: Site, peer: Site) -> None:
    """There are more of them than the prefetch count, and than the shovel keeps in memory."""
    ends = {
        "local": (home, {"src_queue": "local", "dest_exchange": "local"}),
        "amqp091": (peer, {"src_uri": home.uri, "src_queue": "amqp091", "dest_uri": peer.uri, "dest_exchange": "amqp091"}),
    }
    for name, (site, keys) in ends.items():
        home.queue(name, x_queue_type="quorum", x_delivery_limit=0)
        home.channel.queue_bind(name, "amq.fanout")
        site.channel.exchange_declare(name, "direct")
        site.queue("good", "late")
        site.channel.queue_bind("good", name, "good")
        home.publish("late", range(700), "amq.fanout")
        home.publish("never", range(3), "amq.fanout")
        home.publish("good", range(50), "amq.fanout")
        home.shovel(name, src_prefetch_count=100, **keys)

        assert sorted(int(body) for _, _, body in site.take("good", 50)) == list(range(50))
        assert "no route" in home.shovel_status(name, state="terminated", unroutable=703)["reason"]
        site.channel.queue_bind("late", name, "late")
        assert sorted(int(body) for _, _, body in site.take("late", 700)) == list(range(700))
        home.shovel_status(name, unroutable=3, forwarded=750)

        home.ctl("delete_shovel", name)
        home.expect(name, range(3))
        home.channel.queue_delete(name)


def test_messages_without_a_route_wait_over_amqp10(home: Site, peer: Site) -> None:
    home.fill("a", 600)
    peer.queue("b")
    source = {"src_protocol": "amqp10", "src_uri": home.uri, "src_address": "/queues/a", "src_prefetch_count": 50}
    home.shovel(**source, dest_protocol="amqp10", dest_uri=peer.uri, dest_address="/exchanges/amq.direct/k")
    home.shovel_status(state="terminated", unroutable=600)
    peer.channel.queue_bind("b", "amq.direct", "k")
    assert sorted(int(body) for _, _, body in peer.take("b", 600)) == list(range(600))
    home.shovel_status(state="running", unroutable=0, forwarded=600)


def test_a_return_is_told_from_an_equal_body_with_other_headers(home: Site, peer: Site) -> None:
    home.queue("a")
    peer.queue("eu", "us")
    peer.channel.queue_bind("eu", "amq.headers", "", {"region": "eu"})
    for region in ["eu", "us"] * 20:
        home.publish("a", headers={"region": region})
    home.shovel(src_queue="a", dest_uri=peer.uri, dest_exchange="amq.headers")
    home.shovel_status(unroutable=20, forwarded=20)
    peer.channel.queue_bind("us", "amq.headers", "", {"region": "us"})
    home.shovel_status(state="running", forwarded=40)
    assert (peer.depth("eu"), peer.depth("us")) == (20, 20)


def test_a_stream_position_stays_before_a_message_without_a_route(home: Site) -> None:
    home.queue("log", x_queue_type="stream")
    home.queue("b")
    home.channel.queue_bind("b", "amq.direct", "right")
    home.publish("log", range(30))
    keys = {"src_queue": "log", "src_consumer_args": {"x-stream-offset": "first"}, "src_prefetch_count": 10}
    home.shovel(**keys, dest_exchange="amq.direct", dest_exchange_key="wrong")
    home.shovel_status(unroutable=30)
    home.shovel(**keys, dest_exchange="amq.direct", dest_exchange_key="right")
    home.expect("b", range(30))


def test_an_owner_can_filter_by_the_bindings_of_the_destination(home: Site, peer: Site) -> None:
    home.queue("a")
    for end in [
        {"dest_exchange": "amq.direct"},
        {"dest_uri": peer.uri, "dest_exchange": "amq.direct"},
        {"dest_uri": peer.uri, "dest_protocol": "amqp10", "dest_address": "/exchanges/amq.direct/k"},
    ]:
        home.fill("a", 20)
        home.shovel(src_queue="a", src_delete_after=20, dest_unroutable="drop", **end)
        until(lambda: not home.parameters("shovel"))
        assert home.depth("a") == 0


def test_a_shovel_from_an_exchange_forwards_no_more_than_its_count(home: Site) -> None:
    home.shovel(src_exchange="amq.fanout", dest_queue="b", src_delete_after=5)
    home.shovel_status(state="running")
    home.publish("", range(20), "amq.fanout")
    until(lambda: not home.parameters("shovel"))
    until(lambda: [queue["name"] for queue in home.api("GET", f"queues/{home.v}")] == ["b"])
    assert home.depth("b") == 5


def test_a_failing_destination_leaves_the_source_connected(home: Site, peer: Site) -> None:
    peer.queue("b")
    home.shovel(src_exchange="amq.fanout", dest_uri=peer.uri, dest_queue="b", dest_predeclared=True)
    home.shovel_status(state="running")
    peer.channel.queue_delete("b")
    home.publish("", range(3), "amq.fanout")
    home.shovel_status(state="terminated")
    home.publish("", range(3, 6), "amq.fanout")
    peer.queue("b")
    peer.expect("b", range(6))
    home.shovel_status(state="running", forwarded=6)


def test_an_update_takes_effect(home: Site) -> None:
    for queue, mode in [("b", "on-publish"), ("c", "no-ack")]:
        home.shovel(src_queue="a", dest_queue=queue, ack_mode=mode)
        home.shovel_status(state="running", dest_queue=queue)
        home.publish("a", range(50))
        home.expect(queue, range(50))
    home.shovel_status(forwarded=50)
    home.ctl("restart_shovel", "s")
    home.shovel_status(state="running", forwarded=0)
    assert home.request("DELETE", f"shovels/vhost/{home.v}/other/restart")[0] == 404


def test_every_problem_is_named(home: Site) -> None:
    value = {"ack-mode": "no-ack", "src-delete-after": 1, "src-queue": "a", "src-exchange": "x", "colour": 1}
    status, reply = home.request("PUT", f"parameters/shovel/{home.v}/s", {"value": value | {"dest-uri": "http://"}})
    assert status == 400
    assert all(word in reply["reason"] for word in ["no-ack", "src-exchange", "src-uri", "dest-uri", "colour"]), reply


def test_a_policymaker_stays_in_their_vhosts(home: Site) -> None:
    home.api("PUT", "users/maker", {"password": "pw", "tags": "policymaker"})
    home.api("PUT", f"permissions/{home.v}/maker", {"configure": ".*", "write": ".*", "read": ".*"})
    for uri, expected in [("amqp://", 400), (home.local, 201)]:
        value = {"src-uri": uri, "src-queue": "a", "dest-uri": home.local, "dest-queue": "b"}
        assert home.request("PUT", f"parameters/shovel/{home.v}/s", {"value": value}, "maker:pw")[0] == expected


def test_a_local_end_stops_when_its_rights_are_revoked(home: Site) -> None:
    grant, rights = f"permissions/{home.v}/partner", {"configure": ".*", "write": ".*", "read": ".*"}
    home.api("PUT", "users/partner", {"password": "pw", "tags": ""})
    home.queue("a", "b")
    home.shovel(src_uri=f"amqp://partner:pw@/{home.v}", src_queue="a", dest_queue="b", reconnect_delay=0.5)
    for revocation in [("PUT", grant, rights | {"read": ""}), ("DELETE", grant), ("DELETE", "users/partner")]:
        home.api("PUT", grant, rights)
        home.shovel_status(state="running")
        home.api(*revocation)
        until(lambda: home.shovel_status()["state"] != "running")
    home.fill("a", 1)
    assert home.depth("b") == 0


def test_an_unescaped_password_is_not_shown(home: Site, peer: Site) -> None:
    # Each login succeeds, and the refusal names the rest of the password as a virtual host.
    for name, start in [("remote", peer.address), ("local", "amqp://guest:guest@")]:
        home.shovel(name, src_uri=f"{start}/hunter2@{HOST}", src_queue="a", dest_queue="b")
        status = until(lambda name=name: home.shovel_status(name), lambda status: "reason" in status)
        assert "percent-encode" in status["reason"] and "hunter2" not in str(status), status
    with peer.sibling("@1") as odd:
        home.shovel(src_uri=f"{odd.address}/{odd.vhost}", src_queue="a", dest_queue="b")
        home.shovel_status(state="running", src_uri=odd.uri.replace("guest:guest@", ""))


def test_failures_show_no_password(home: Site, peer: Site) -> None:
    value = {"src-uri": peer.uri.replace(":guest", ":hunter2"), "src-queue": "a", "dest-uri": home.local}
    said = home.ctl("set_parameter", "shovel", "s", json.dumps(value | {"reconnect-delay": 0}))
    status = home.shovel_status(state="terminated", src_queue="a")
    assert "403" in status["reason"] and "hunter2" not in f"{said} {status}"
    with refusing_port() as port:
        home.shovel(src_queue="a", dest_uri=f"amqp://u:hunter2@{HOST}:{port}", internal=True)
        until(lambda: "Connection refused" in home.shovel_status(state="starting").get("reason", ""))
        assert home.request("DELETE", f"shovels/vhost/{home.v}/s")[0] == 405
        home.ctl("delete_shovel", "s", "--force")
        until(lambda: not home.api("GET", f"shovels/{home.v}"))


def test_changes_of_status_are_events(home: Site, peer: Site) -> None:
    with home.events() as event:
        home.shovel(src_queue="a", src_predeclared=True, dest_uri=peer.uri, dest_queue="b")
        event("shovel.worker.status", name="s", status="starting")
        assert "'a'" in event("shovel.worker.status", status="terminated")["reason"]
        home.queue("a")
        event("shovel.worker.status", status="running", dest_uri=peer.uri.replace("guest:guest@", ""))
        home.ctl("delete_shovel", "s")
        event("shovel.worker.removed", name="s")


@alone
def test_only_administrators_see_passwords(home: Site, peer: Site) -> None:
    uri = peer.uri.replace(":guest", ':a"hunter2')
    shown = uri.rpartition("@")[2]
    home.api("PUT", "users/reader", {"password": "pw", "tags": "policymaker,monitoring"})
    home.api("PUT", f"permissions/{home.v}/reader", {"configure": "", "write": "", "read": ""})
    home.api("PUT", "global-parameters/copy", {"value": {"uri": [uri]}})
    value = {"src-protocol": "amqp10", "src-uri": uri, "src-address": "/queues/a", "dest-uri": home.local}
    assert "hunter2" not in home.ctl("set_parameter", "shovel", "s", json.dumps(value))
    until(lambda: "reason" in home.shovel_status(state="starting"))
    texts = [home.ctl("shovel_status"), home.ctl("report")]
    for path in ["parameters", "global-parameters", "shovels"]:
        texts.append(str(home.request("GET", path, user="reader:pw")))
    assert all(shown in text and "hunter2" not in text for text in texts), texts
    assert home.parameters("shovel")["s"] == value
    home.api("DELETE", "global-parameters/copy")

    sites = [Site([node], home.vhost) for node in home.nodes]
    until(lambda: sum('rabbitmq_shovel_dynamic{status="starting"} 1\n' in site.ctl("metrics") for site in sites) == 1)
