"""Each message that a move finds and does not bring over needs a rule. The source may be a RabbitMQ."""

import signal
import subprocess

import pytest
from freezing import freeze

from .moves import planned, transfer
from .site import Site, alone, until
from .transfer import command

HOUR = 3_600_000


def balance(said: str) -> str:
    return said.partition("Balance of the cutover: ")[2].strip()


def need_marks(source: Site) -> None:
    if "warren" not in source.node:
        pytest.skip("RabbitMQ shows no purge")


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
    assert run.returncode == (75 if is_interrupted else 1) and 'the source\'s queue "purged"' in said, said
    assert "found 13, arrived 0, left behind 0, removed 3 in the source by consumers, missing 10" in said, said


def test_a_repeated_transfer_answers_for_what_was_left_behind(home: Site, peer: Site) -> None:
    home.policy(".", message_ttl=HOUR)
    for name, count in {"purged": 10, "deleted": 5, "consumed": 3, "kept": 1}.items():
        peer.fill(name, count)
    until(lambda: sum(queue.get("messages", 0) for queue in peer.api("GET", f"queues/{peer.v}")) == 19)
    assert "found 19, arrived 0, left behind 19" in transfer(home, peer, "--once", "--max-active", "1", status=75)

    peer.channel.queue_purge("purged")
    peer.channel.queue_delete("deleted")
    peer.take("consumed", 3)
    assert "missing 15" in transfer(home, peer, "--once", status=75)
    peer.channel.queue_delete("consumed")
    assert "found 16, arrived 1, left behind 0, missing 15" in transfer(home, peer, "--allow-different-queues", status=69)
    transfer(home, peer)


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

        said = home.warren(*cutover, status=75)
        assert said.count("the source's queue") == 1 and '"purged"' in said, said
        said = home.warren(*cutover, "--accept", "consumers")
    assert balance(said) == "found 16, arrived 3, left behind 0, removed 3 in the source by consumers, missing 10"


@alone
def test_a_purge_is_named_in_a_queue_that_was_empty_or_is_full_again(home: Site, peer: Site) -> None:
    peer.queue("empty")
    peer.fill("refilled", 5)
    until(lambda: peer.api("GET", f"queues/{peer.v}/refilled").get("messages") == 5)
    with planned(home, peer) as cutover:
        federate = [*cutover, "--until", "federation"]
        home.warren(*federate)
        peer.fill("empty", 5)
        for name in ["empty", "refilled"]:
            peer.channel.queue_purge(name)
        peer.fill("refilled", 5)
        until(lambda: sum(queue.get("message_stats", {}).get("publish", 0) for queue in peer.api("GET", f"queues/{peer.v}")) == 15)

        assert home.warren(*federate, status=75).count("the source's queue") == 2
        home.warren(*federate, "--accept", "federation")
        home.warren(*cutover, "--undo", "federation")


@alone
def test_neither_publishers_nor_a_time_to_live_hide_a_loss_in_a_warren(home: Site, peer: Site) -> None:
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

        said = home.warren(*cutover, "--until", "federation", status=75)
        assert "was purged" in said and "exists again" in said, said
        assert balance(said) == "found 33, arrived 0, left behind 20, removed 3 in the source by a length limit, missing 10"

        # The same between two attempts at the drain.
        peer.channel.connection.close()
        home.policy("^purged$", "full", max_length=4)
        home.warren(*cutover, "--accept", "consumers", "--attempts", "1", status=75)
        peer.api("DELETE", f"queues/{peer.v}/purged/contents")
        cutover[cutover.index("--wait") + 1] = "0.1"
        assert "the source had 9, the target received 4\n" in home.warren(*cutover, status=75)
        home.warren(*cutover, "--accept", "verify", "--until", "verify")
        home.warren(*cutover)


@alone
def test_a_queue_that_goes_with_the_messages_of_its_link_is_named(home: Site, peer: Site) -> None:
    """The run before has seen only the one that is auto-delete. Its consumer in the source would have got them."""
    peer.channel.queue_declare("brief", durable=True, auto_delete=True)
    peer.channel.basic_qos(prefetch_count=1)
    peer.channel.basic_consume("brief", lambda *_: None)
    with planned(home, peer) as cutover:
        home.warren(*cutover, "--until", "federation")
        peer.publish("brief", range(6))
        for name in ["new", "unlinked"]:
            peer.fill(name, 5)
        peer.take("unlinked", 5)

        home.queue("new")
        with home.channel.connection.channel() as channel:
            for name in ["brief", "new"]:
                channel.basic_consume(name, lambda *_: None)
            until(lambda: all(link["forwarded"] == 5 for link in home.links(2)))
        home.channel.queue_delete("new")
        home.links(0)
        until(lambda: sum(queue.get("message_stats", {}).get("deliver_get", 0) for queue in peer.api("GET", f"queues/{peer.v}")) == 16)

        said = home.warren(*cutover, "--until", "federation", status=75)
        lost = [line.split('"')[1] for line in said.splitlines() if "may have dropped" in line]
        assert lost == ["brief", "new"], said
        home.warren(*cutover, "--until", "federation", "--accept", "federation")
        home.warren(*cutover, "--undo", "federation")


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
