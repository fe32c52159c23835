"""A move names what the source removes by itself, and fails over what it loses in a crash. It may be a RabbitMQ."""

import copy
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from freezing import freeze
from harness.wait import until

from .moves import planned, transfer
from .site import Site, alone
from .transfer import command, proxy

HOUR = 3_600_000


def balance(said: str) -> str:
    return said.partition("Balance of the cutover: ")[2].strip()


def need_marks(source: Site) -> None:
    if "warren" not in source.node:
        pytest.skip("RabbitMQ shows no purge")


def removed(source: Site, consumed: int, purged: int) -> str:
    """RabbitMQ does not tell the two apart."""
    if "warren" not in source.node:
        return f"removed {consumed + purged} in the source by its clients or rules"
    return f"removed {consumed} in the source by consumers, removed {purged} in the source by its clients or rules"


@contextmanager
def crashing(site: Site) -> Iterator[Callable[[str], None]]:
    """A function after which the site's API shows a node that has restarted without the named queue."""
    crashes = []

    def request(method: str, path: str, body: Any = None) -> tuple[int, Any]:
        status, reply = site.request(method, path, body)
        return status, [node | {"os_pid": str(len(crashes))} for node in reply] if path == "nodes" else reply

    def crash(queue: str) -> None:
        site.api("DELETE", f"queues/{site.v}/{queue}")
        crashes.append(queue)

    restarting = copy.copy(site)
    restarting.request = request
    with proxy(restarting, lambda *_: True) as address:
        site.url = f"http://{address}"
        yield crash


@alone
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_transfer_tells_a_purge_from_consumers(home: Site, peer: Site, is_interrupted: bool) -> None:
    # It keeps the command from both queues.
    home.policy(".", message_ttl=HOUR)
    peer.fill("purged", 10)
    peer.fill("consumed", 3)
    until(lambda: sum(queue.get("messages", 0) for queue in peer.api("GET", f"queues/{peer.v}")) == 13)
    words = home.node["warren"] + command(home, peer, "--all-queues", "--progress", "json", "--attempts", "200")
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as run:
        run.stdout.readline()
        freeze(run.pid)
        try:
            peer.channel.queue_purge("purged")
            peer.take("consumed", 3)
            if is_interrupted:
                run.terminate()
        finally:
            run.send_signal(signal.SIGCONT)
        said = run.communicate()[1]
    assert run.returncode == (75 if is_interrupted else 0) and ("was purged" in said) == ("warren" in peer.node), said
    assert f"found 13, arrived 0, left behind 0, {removed(peer, 3, 10)}\n" in said, said


def test_a_repeated_transfer_names_what_was_deleted_meanwhile(home: Site, peer: Site) -> None:
    home.policy(".", message_ttl=HOUR)
    for name, count in {"purged": 10, "deleted": 5, "consumed": 3, "kept": 1}.items():
        peer.fill(name, count)
    until(lambda: sum(queue.get("messages", 0) for queue in peer.api("GET", f"queues/{peer.v}")) == 19)
    assert "found 19, arrived 0, left behind 19" in transfer(home, peer, "--once", "--max-active", "1", status=75)

    peer.channel.queue_purge("purged")
    peer.channel.queue_delete("deleted")
    peer.take("consumed", 3)
    said = transfer(home, peer, "--once", status=75)
    assert "was deleted; it had 5 " in said and "missing" not in said, said
    peer.channel.queue_delete("consumed")
    assert "found 1, arrived 1, left behind 0\n" in transfer(home, peer, "--allow-different-queues")


def test_a_backlog_that_goes_with_its_node_fails_a_transfer(home: Site, peer: Site) -> None:
    home.policy(".", message_ttl=HOUR)
    for name, count in {"lost": 10, "kept": 1}.items():
        peer.fill(name, count)
    until(lambda: sum(queue.get("messages", 0) for queue in peer.api("GET", f"queues/{peer.v}")) == 11)
    with crashing(peer) as crash:
        assert "found 11, arrived 0, left behind 11" in transfer(home, peer, "--once", "--max-active", "1", status=75)
        crash("lost")
        assert "lacks 10 of its 10 messages" in transfer(home, peer, "--once", status=75)
        assert "found 11, arrived 1, left behind 0, missing 10" in transfer(home, peer, "--allow-different-queues", status=69)
        transfer(home, peer)


@alone
def test_a_backlog_that_goes_with_its_node_holds_up_a_cutover(home: Site, peer: Site) -> None:
    for name, count in {"early": 10, "late": 9}.items():
        peer.fill(name, count)
    peer.channel.connection.close()
    with crashing(peer) as crash, planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "federation")
        crash("early")
        for options in [["--until", "federation"], []]:
            assert home.warren(*cutover, *options, status=75).count("lacks 10 of its 10 messages") == 1

        # The same between two attempts at the drain.
        home.policy("^late$", "full", max_length=4)
        home.warren(*cutover, "--accept", "consumers", "--attempts", "1", status=75)
        crash("late")
        assert "lacks 5 of its 5 messages" in home.warren(*cutover, status=75)
        said = home.warren(*cutover, "--accept", "drain")
    assert "lacks 10 " in said.partition("Remaining in the source:")[2], said
    assert balance(said) == "found 19, arrived 4, left behind 0, missing 15"


@alone
def test_a_cutover_tells_a_purge_from_consumers(home: Site, peer: Site) -> None:
    for name, count in {"purged": 10, "consumed": 3, "linked": 2, "kept": 1}.items():
        peer.fill(name, count)
    with planned(home, peer) as cutover:
        assert balance(home.warren(*cutover, "--until", "federation")) == "found 16, arrived 0, left behind 16"
        peer.channel.queue_purge("purged")
        peer.take("consumed", 3)
        home.take("linked", 2)
        until(lambda: sum(link["forwarded"] for link in home.links(4)) == 2)
        peer.channel.connection.close()

        said = home.warren(*cutover)
    assert said.count("Notice: the source's queue \"purged\"") == ("warren" in peer.node), said
    assert balance(said) == f"found 16, arrived 3, left behind 0, {removed(peer, 3, 10)}"


@alone
def test_neither_publishers_nor_a_time_to_live_hide_a_purge_in_a_warren(home: Site, peer: Site) -> None:
    need_marks(peer)
    for name in ["purged", "replaced"]:
        peer.fill(name, 5, x_message_ttl=HOUR)
    peer.fill("trimmed", 5)
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "federation")
        peer.channel.queue_purge("purged")
        peer.channel.queue_delete("replaced")
        for name in ["purged", "replaced"]:
            peer.fill(name, 9, x_message_ttl=HOUR)
        peer.policy("^trimmed$", max_length=2)
        peer.await_depth("trimmed", 2)

        said = home.warren(*cutover, "--until", "federation")
        assert "was purged" in said and "was deleted" in said, said
        gone = "removed 3 in the source by a length limit, removed 10 in the source by its clients or rules"
        assert balance(said) == f"found 33, arrived 0, left behind 20, {gone}"

        # The same between two attempts at the drain.
        peer.channel.connection.close()
        home.policy("^purged$", "full", max_length=4)
        home.warren(*cutover, "--attempts", "1", status=75)
        peer.api("DELETE", f"queues/{peer.v}/purged/contents")
        said = home.warren(*cutover)
        assert "was purged; it had 5 " in said and "the source had 9, the target received 4\n" in said, said


@alone
def test_a_queue_that_goes_with_the_messages_of_its_link_is_named(home: Site, peer: Site) -> None:
    """They come after the last run. Only the queue that is auto-delete goes by its owner's rule."""
    peer.channel.queue_declare("brief", durable=True, auto_delete=True)
    peer.channel.basic_qos(prefetch_count=1)
    peer.channel.basic_consume("brief", lambda *_: None)
    peer.queue("deleted", "unlinked")
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "federation")
        peer.publish("brief", range(6))
        for name in ["deleted", "unlinked"]:
            peer.fill(name, 5)
        peer.take("unlinked", 5)

        with home.channel.connection.channel() as channel:
            for name in ["brief", "deleted"]:
                channel.basic_consume(name, lambda *_: None)
            until(lambda: sum(link["forwarded"] for link in home.links(3)) == 10)
        home.channel.queue_delete("deleted")
        home.links(1)
        until(lambda: sum(queue.get("message_stats", {}).get("deliver_get", 0) for queue in peer.api("GET", f"queues/{peer.v}")) == 16)

        said = home.warren(*cutover, "--until", "federation", status=75)
        lost = [line.split('"')[1] for line in said.splitlines() if "may have dropped" in line]
        assert lost == ["deleted"] and 'auto-delete queue "brief"' in said, said
        home.warren(*cutover, "--until", "federation", "--accept", "federation")
        home.warren(*cutover, "--undo", "federation")


@alone
def test_the_copies_of_queues_that_have_gone_are_named_and_deleted_unless_a_client_may_want_them(home: Site, peer: Site) -> None:
    temporary = ["abandoned", "declared", "polled", "consumed"]
    for name in temporary:
        peer.channel.queue_declare(name, durable=True, auto_delete=True)
    peer.queue("empty", "lasting", "present")
    for name in [*temporary, "lasting"]:
        peer.channel.queue_bind(name, "amq.fanout")
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "federation")
        for name in [*temporary, "empty", "lasting"]:
            peer.channel.queue_delete(name)
        peer.channel.connection.close()

        home.queue("own")
        home.channel.queue_declare("declared", durable=True, auto_delete=True)
        home.channel.basic_get("polled")
        home.channel.basic_consume("consumed", lambda *_: None)
        home.channel.confirm_delivery()
        home.publish("", range(3), "amq.fanout")
        said = home.warren(*cutover)

    named = {verb: {line.split('"')[1] for line in said.splitlines() if line.startswith(f"  {verb} queue ")} for verb in ["deleted", "kept"]}
    assert named == {"deleted": {"abandoned", "empty"}, "kept": {"declared", "polled", "consumed", "lasting"}}, said
    assert {queue["name"] for queue in home.api("GET", f"queues/{home.v}")} == named["kept"] | {"own", "present"}


@alone
def test_no_link_starts_into_a_queue_that_would_lose_its_messages(home: Site, peer: Site) -> None:
    peer.policy("^retries$", dead_letter_exchange="", dead_letter_routing_key="work")
    peer.queue("work", "retries")
    until(lambda: peer.api("GET", f"queues/{peer.v}/retries").get("effective_policy_definition"))
    own = f"policies/{home.v}/own"
    policy = {"pattern": ".", "priority": 9, "definition": {"message-ttl": HOUR}}
    home.api("PUT", own, policy)
    with planned(home, peer) as cutover:
        federate = [*cutover, "--until", "federation"]
        said = home.warren(*federate, status=75)
        assert "would have no route" in said and "could expire sooner" in said, said
        assert not home.parameters("federation-upstream")

        home.api("DELETE", own)
        home.warren(*federate)
        home.api("PUT", own, policy)
        assert "would have no route" in home.warren(*federate, status=75)
        home.warren(*federate, "--accept", "definitions")
        home.warren(*federate)
        home.warren(*cutover, "--undo", "federation", "--accept", "definitions")


@alone
def test_what_is_published_after_the_verification_moves_before_the_cleanup(home: Site, peer: Site) -> None:
    peer.fill("q", 2)
    peer.channel.connection.close()
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "verify")
        peer.use(peer.node)
        peer.fill("late", 3)
        assert balance(home.warren(*cutover)) == "found 5, arrived 5, left behind 0"
    home.expect("late", range(3))
