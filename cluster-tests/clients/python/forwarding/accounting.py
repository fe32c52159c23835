"""Exit status 0 means that every message is accounted for. Both clusters are Warren."""

import base64
import json
import signal
import subprocess
import time

import pika
import pytest
from harness.wait import until

from .moves import login, planned, transfer
from .site import Site, alone
from .transfer import command, proxy

HOUR = 3_600_000


def dead_to(queue: str) -> dict:
    return {"x_dead_letter_exchange": "", "x_dead_letter_routing_key": queue}


def test_a_target_that_would_drop_gets_only_what_fits(home: Site, peer: Site) -> None:
    """With puts, and without them. A user who is no administrator stands for RabbitMQ."""
    login(home, "plain").connection.close()
    plain = home.address.replace("guest:guest", "plain:plain")
    home.policy("^q", max_length=10)
    for name, target in [("q1", home.address), ("q2", plain)]:
        peer.fill(name, 50, x_queue_type="quorum")
        words = command(home, peer, "--all-queues", "--once", "--queue-pattern", name, "--target-api", home.url, target=target)
        assert "found 50, arrived 10, left behind 40" in home.warren(*words, status=75)
        home.expect(name, range(10))
        peer.expect(name, range(10, 50))


def test_a_target_that_drops_unseen_stops_its_queue(home: Site, peer: Site) -> None:
    login(home, "blind").connection.close()
    home.policy("^q$", max_length=4)
    peer.fill("q", 50)
    peer.policy("^retries$", dead_letter_exchange="", dead_letter_routing_key="q")
    peer.fill("retries", 1)
    said = home.warren(*command(home, peer, "--all-queues", "--once", target=home.address.replace("guest:guest", "blind:blind")), status=75)
    assert "dead-letters by a policy" in said and peer.depth("retries") == 1 and "grew by 4 fewer" in said, said
    peer.expect("q", range(50))


def test_a_target_whose_consumer_hides_its_drops_gives_no_success(home: Site, peer: Site) -> None:
    login(home, "unsure").connection.close()
    home.policy("^q$", max_length=4)
    home.queue("q")
    home.channel.basic_qos(prefetch_count=1)
    home.channel.basic_consume("q", lambda *_: None)
    peer.fill("q", 50)
    peer.fill("counted", 5)
    words = command(home, peer, "--all-queues", target=home.address.replace("guest:guest", "unsure:unsure"))
    assert "found 55, arrived 5, left behind 0, unverified 50" in home.warren(*words, status=1)


def test_a_target_that_would_expire_them_sooner_gets_nothing(home: Site, peer: Site) -> None:
    login(home, "hasty").connection.close()
    home.policy("^(shorter|same)$", "ttl", message_ttl=HOUR)
    home.policy("^unused$", "expiry", expires=HOUR)
    peer.policy("^same$", message_ttl=HOUR)
    peer.fill("shorter", 1, x_message_ttl=2 * HOUR)
    peer.fill("unused", 1)
    for target in [home.address, home.address.replace("guest:guest", "hasty:hasty")]:
        peer.fill("same", 1, x_message_ttl=2 * HOUR)
        said = home.warren(*command(home, peer, "--all-queues", "--once", "--target-api", home.url, target=target), status=75)
        assert f"message-ttl is {HOUR} ms" in said and f"expires is {HOUR} ms" in said, said
        assert [peer.depth(name) for name in ["shorter", "unused", "same"]] == [1, 1, 0]


def test_a_transfer_counts_what_the_target_has_in_the_end(home: Site, peer: Site) -> None:
    home.policy("^q$", message_ttl=0)
    peer.fill("q", 50)
    peer.fill("kept", 5)
    said = transfer(home, peer, "--allow-different-queues", status=1)
    assert "lacks 50 " in said and "found 55, arrived 5, left behind 0, unverified 50" in said, said

    # Neither a deadline that is far off nor an early end of the run spares them the count.
    peer.policy("^q$", message_ttl=HOUR)
    peer.fill("q", 7)
    assert "lacks 7 " in transfer(home, peer, "--allow-different-queues", "--once", status=75)


def test_other_clients_neither_hide_a_loss_from_a_repeated_transfer_nor_look_like_one(home: Site, peer: Site) -> None:
    for name in ["purged", "replaced", "polled"]:
        peer.fill(name, 5)
    peer.queue("delayed", x_queue_type="quorum")
    peer.api("POST", f"queues/{peer.v}/delayed/import", {"payload": "0", "due_at": int(time.time() * 1000) + HOUR})
    assert "found 16, arrived 16" in transfer(home, peer, "--once", status=75)

    home.channel.queue_delete("replaced")
    for name in ["purged", "delayed"]:
        home.channel.queue_purge(name)
    for name in ["purged", "replaced"]:
        home.fill(name, 9)
        home.channel.basic_consume(name, lambda *_: None)
    assert home.channel.basic_get("polled", auto_ack=True)[0]

    said = transfer(home, peer, status=1)
    assert (said.count("was purged"), said.count("was deleted")) == (2, 1) and "unverified 11" in said, said
    assert peer.vhost not in json.dumps(peer.api("GET", "global-parameters"))


def test_a_purge_does_not_hide_from_a_user_who_is_no_administrator(home: Site, peer: Site) -> None:
    channel = login(home, "modest")
    peer.fill("q", 5)
    words = command(home, peer, "--all-queues", target=home.address.replace("guest:guest", "modest:modest"))
    home.warren(*words, "--once", status=75)
    home.channel.queue_purge("q")
    home.fill("q", 9)
    assert "was purged" in home.warren(*words, status=1)

    home.api("PUT", f"permissions/{home.v}/modest", dict.fromkeys(["configure", "write", "read"], "^amq"))
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="403"):
        channel.queue_declare("amq.warren.put.exact", passive=True, arguments={"mark-of": "q"})
    channel.connection.close()


def test_a_limit_that_came_and_went_gives_no_success(home: Site, peer: Site) -> None:
    for kind in ["classic", "quorum"]:
        peer.fill(kind, 5, x_queue_type=kind)
    peer.fill("ring", 3, x_max_length=3)
    transfer(home, peer, "--once", status=75)

    home.channel.confirm_delivery()
    home.publish("ring")
    home.policy("^(classic|quorum)$", "brief", max_length=2)
    for kind in ["classic", "quorum"]:
        home.await_depth(kind, 2)
    home.api("DELETE", f"policies/{home.v}/brief")

    said = transfer(home, peer, status=1)
    assert said.count("lacks 3 ") == 2 and "unverified 6; the target has since removed 1 by a length limit" in said, said


@alone
def test_a_killed_cutover_remembers_what_it_has_moved(home: Site, peer: Site) -> None:
    peer.fill("q", 5)
    peer.channel.connection.close()
    takes = []

    def kill_once_the_source_has_let_go(_: str, path: str) -> bool:
        if path.endswith("/take"):
            takes.append(path)
            if len(takes) == 2:
                run.kill()
                return False
        return True

    with proxy(peer, kill_once_the_source_has_let_go) as source:
        peer.url = f"http://{source}"
        with planned(home, peer) as cutover:
            run = subprocess.Popen(home.node["warren"] + cutover)
            assert run.wait() == -signal.SIGKILL
            assert home.channel.queue_purge("q").method.message_count == 5
            home.fill("q", 9)
            said = home.warren(*cutover, status=75)
            assert "may have dropped 5 messages" in said and "was purged" in said, said
            assert "found 5, arrived 0" in home.warren(*cutover, "--accept", "drain", "--accept", "verify")


@alone
def test_a_cutover_checks_what_a_link_brought_during_the_drain(home: Site, peer: Site) -> None:
    """The shorter time to live keeps the transfer from the queue."""
    home.policy("^q$", message_ttl=HOUR)
    peer.fill("q", 5)
    peer.channel.connection.close()
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "federation", "--accept", "definitions")
        assert "could expire sooner" in home.warren(*cutover, "--deadline", "0.1", status=75)
        home.channel.basic_consume("q", lambda *_: None)
        until(lambda: home.links(1)[0]["forwarded"] == 5)
        home.channel.close()
        home.api("DELETE", f"queues/{home.v}/q/contents")
        assert "may have dropped 5 messages" in home.warren(*cutover, status=75)
        home.warren(*cutover, "--accept", "drain", "--accept", "verify")


@alone
def test_a_cutover_checks_what_the_links_brought_before_the_drain(home: Site, peer: Site) -> None:
    names = ["purged", "replaced", "limited", "consumed", "late"]
    for name in names:
        peer.fill(name, 5)
    peer.channel.connection.close()
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "federation")
        with home.channel.connection.channel() as channel:
            for name in names:
                channel.basic_consume(name, lambda *_: None, auto_ack=name == "consumed")
            until(lambda: all(link["forwarded"] == 5 for link in home.links(len(names))))
        for name in ["purged", "limited", "late"]:
            home.await_depth(name, 5)

        home.channel.queue_purge("purged")
        home.channel.queue_delete("replaced")
        home.queue("replaced")
        home.policy("^limited$", "brief", max_length=2)
        home.await_depth("limited", 2)
        home.api("DELETE", f"policies/{home.v}/brief")
        said = home.warren(*cutover, status=75)
        assert said.count("may have dropped") == 3 and all(why in said for why in ["was purged", "was deleted", "lacks 3 "]), said

        home.warren(*cutover, "--accept", "consumers", "--until", "drain")
        home.channel.queue_purge("late")
        assert "may have dropped 5 messages" in home.warren(*cutover, status=75)
        home.warren(*cutover, "--accept", "verify")


def test_a_binding_keeps_its_types_in_a_transfer_and_in_definitions(home: Site, peer: Site) -> None:
    # The client writes the number with 32 bits.
    binding = ["work", "failed", "", {"tenant": 7}]
    peer.channel.exchange_declare("failed", "headers", durable=True)
    peer.queue("work")
    peer.channel.queue_bind(*binding)
    peer.fill("q", 1, x_dead_letter_exchange="failed")
    exported = peer.api("GET", f"definitions/{peer.v}")

    def bound() -> list[dict]:
        return [item["arguments"] for item in home.api("GET", f"exchanges/{home.v}/failed/bindings/source")]

    for carry in [lambda: transfer(home, peer), lambda: home.api("POST", f"definitions/{home.v}", exported)]:
        carry()
        assert bound() == [{"tenant": 7}]
        home.channel.queue_unbind(*binding)
        assert not bound()

    exported["bindings"][0]["arguments"]["tenant"] = 8
    [notice] = home.api("POST", f"definitions/{home.v}?summary=true", exported)["notices"]
    assert "contradicts" in notice and bound() == [{"tenant": 8}]


def test_a_dead_letter_route_is_carried_or_named(home: Site, peer: Site) -> None:
    peer.channel.exchange_declare("again", "fanout", durable=True)
    peer.queue("work")
    for exchange in ["again", "amq.topic"]:
        peer.channel.queue_bind("work", exchange, "job.*")
    peer.fill("carried", 1, x_dead_letter_exchange="again")
    peer.fill("unbound", 1, x_dead_letter_exchange="amq.topic", x_dead_letter_routing_key="job.late")
    peer.policy("^unset$", dead_letter_exchange="again")
    peer.fill("unset", 1)

    said = transfer(home, peer, "--once", status=75)
    assert "has no binding for them" in said and "has no dead-letter exchange" in said, said
    assert [peer.depth(name) for name in ["carried", "unbound", "unset"]] == [0, 1, 1]
    home.channel.basic_reject(home.channel.basic_get("carried")[0].delivery_tag, requeue=False)
    home.expect("work", range(1))


def test_what_no_consumer_gets_yet_moves_with_its_times(home: Site, peer: Site) -> None:
    peer.channel.confirm_delivery()
    peer.channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    peer.queue("q", x_queue_type="quorum")
    peer.channel.queue_bind("q", "later")
    peer.channel.basic_consume("q", lambda *_: None)
    # Times that the headers would not give again.
    due_at = int(time.time() * 1000) + HOUR
    line = {"payload": "0", "due_at": due_at, "properties": {"headers": {"x-delay": 9 * HOUR, "x-opt-delivery-delay": 9 * HOUR}}}
    peer.api("POST", f"queues/{peer.v}/amq.delayed.later/import", line)
    peer.api("POST", f"queues/{peer.v}/q/import", line | {"expires_at": due_at + HOUR, "delivery_count": 3})
    peer.queue("due", x_queue_type="quorum")
    peer.api("POST", f"queues/{peer.v}/due/import", line | {"due_at": None, "state": "ready"})

    assert "found 3, arrived 3, left behind 0" in transfer(home, peer)
    [held], [delayed] = home.export("amq.delayed.later"), home.export("q")
    assert [round((at - due_at) / HOUR, 1) for at in (held["due_at"], delayed["due_at"], delayed["expires_at"])] == [0, 0, 1]
    assert (delayed["delivery_count"], home.depth("due")) == (3, 1)
    assert [binding["destination"] for binding in home.api("GET", f"exchanges/{home.v}/later/bindings/source")] == ["q"]


def test_a_shared_body_keeps_its_id(home: Site, peer: Site) -> None:
    """The target stores a body once for all messages with that id."""
    peer.queue("a")
    peer.queue("b", x_queue_type="quorum")
    peer.channel.confirm_delivery()
    peer.channel.basic_publish("", "a", bytes(5000), pika.BasicProperties(headers={"CC": ["b"]}))
    [original] = peer.export("a")
    assert b"body-id" in base64.b64decode(original["head"])

    assert "found 2, arrived 2, left behind 0" in transfer(home, peer)
    assert [line["head"] for queue in "ab" for line in home.export(queue)] == [original["head"]] * 2


def test_an_exchange_is_pruned_only_without_delayed_messages(home: Site) -> None:
    home.channel.confirm_delivery()
    home.channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    home.channel.basic_publish("later", "", b"0", pika.BasicProperties(headers={"x-delay": HOUR}))
    prune = ["POST", f"prune/{home.v}/exchange", {"name": "later"}]
    assert home.request(*prune)[0] == 400

    assert home.channel.queue_purge("amq.delayed.later").method.message_count == 1
    home.api(*prune)
    assert home.request("GET", f"exchanges/{home.v}/later")[0] == 404


def test_a_take_deletes_only_what_an_administrator_has_read(peer: Site) -> None:
    peer.fill("q", 3)
    peer.queue("other")
    login(peer, "watcher", "monitoring").connection.close()
    take = f"queues/{peer.v}/q/take"

    def cursor() -> dict:
        return peer.api("POST", take, {"count": 2})["cursor"]

    assert peer.request("POST", take, {"count": 1}, "watcher:watcher")[0] == 401
    for wrong in [{"moved": [0]}, {"cursor": cursor(), "moved": [0, 2]}, {"cuont": 1}]:
        assert peer.request("POST", take, wrong)[0] == 400
    assert peer.request("POST", f"queues/{peer.v}/other/take", {"cursor": cursor(), "moved": [0]})[0] == 503
    assert peer.api("POST", take, {"cursor": cursor(), "moved": [1]})["deleted"] == 1
    peer.expect("q", range(0, 3, 2))


def test_republished_deaths_are_no_cycle_behind_a_link(home: Site, peer: Site) -> None:
    for site in [home, peer]:
        site.queue("work")
        site.queue("second", x_message_ttl=0, **dead_to("work"))
    peer.publish("second")
    [(_, properties, _)] = peer.take("work")
    peer.queue("first")
    peer.publish("first", headers=properties.headers)

    # Its consumer does not acknowledge, so the message dies without a rejection.
    home.queue("first", x_queue_type="quorum", x_delivery_limit=0, **dead_to("second"))
    home.upstream(peer.uri, move=True, all_queues=True)
    with home.channel.connection.channel() as channel:
        channel.basic_reject(next(channel.consume("first"))[0].delivery_tag, requeue=True)
    home.await_depth("work", 1)


@alone
def test_a_cutover_follows_the_definitions(home: Site, peer: Site) -> None:
    peer.queue("orders", "edited")
    for name in ["orders", "edited"]:
        peer.policy(f"^{name}$", name, max_length=1)
    for user in ["billing", "former"]:
        peer.api("PUT", f"users/{user}", {"password": "first", "tags": "management"})
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "federation")
        home.policy("^edited$", "edited", max_length=7)
        assert home.api("GET", f"queues/{home.v}/edited")["effective_policy_definition"] == {"max-length": 7}

        peer.policy("^orders$", "orders", max_length=100)
        peer.api("PUT", "users/billing", {"password": "second", "tags": "management"})
        peer.api("DELETE", "users/former")
        peer.shovel(src_exchange="amq.fanout", dest_exchange="amq.direct")
        assert 'only the target has the user "former"' in home.warren(*cutover, status=75)

        home.api("DELETE", "users/former")
        peer.api("DELETE", f"parameters/shovel/{peer.v}/s")
        peer.fill("orders", 20)
        peer.channel.connection.close()
        assert "found 20, arrived 20, left behind 0" in home.warren(*cutover)
        assert home.request("GET", "whoami", user="billing:second")[0] == 200 and "s" in home.parameters("shovel")

        assert 'policy "edited"' in home.warren(*cutover, "--undo", "federation", status=69)
        assert home.depth("orders") == 20
        home.warren(*cutover, "--undo", "federation", "--accept", "definitions")
    assert len(peer.export("orders")) == 20


@alone
def test_a_repeated_cutover_remembers_what_the_target_dropped(home: Site, peer: Site) -> None:
    home.policy("^q$", message_ttl=0)
    peer.fill("q", 5)
    peer.fill("purged", 3)
    peer.channel.connection.close()
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "federation", "--accept", "definitions")
        assert "could expire sooner" in home.warren(*cutover, "--attempts", "1", status=75)
        assert len(peer.export("q")) == 5
        for more in [["--accept", "definitions"], []]:
            assert "may have dropped 5 messages" in home.warren(*cutover, *more, status=75)

        home.channel.queue_purge("purged")
        until(lambda: home.api("GET", f"queues/{home.v}/purged")["messages"] == 0)
        said = home.warren(*cutover, "--accept", "drain", "--accept", "verify")
        assert "the source had 3, the target received 0" in said, said
