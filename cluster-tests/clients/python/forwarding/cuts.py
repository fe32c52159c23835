"""A backup has each message that a shovel or an atomic commit moves meanwhile, or warns."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import pytest
from harness.wait import until

from .site import Site, alone

COUNT = 50


def back_up(site: Site, directory: Path) -> set[int]:
    """The numbers in a backup that has not warned."""
    site.tool("backup", "create", directory)
    lines = site.tool("messages", "salvage", directory, "-p", site.vhost, "--quiet").splitlines()
    return {int(json.loads(line)["payload"]) for line in lines}


def await_round(site: Site, shovel: str) -> None:
    """Waits for more moves than there are messages. With a small prefetch, that takes acknowledgements."""
    before = site.shovel_status(shovel, state="running")["forwarded"]
    until(lambda: site.shovel_status(shovel)["forwarded"] > before + COUNT)


@alone
@pytest.mark.parametrize(
    ("ack_mode", "protocol"), [("on-publish", "local"), ("no-ack", "amqp091"), ("on-confirm", "amqp091"), ("on-confirm", "amqp10")]
)
def test_messages_that_circle_through_shovels_are_saved(home: Site, tmp_path: Path, ack_mode: str, protocol: str) -> None:
    # Queues are opened in the order of their names, so these put time between the two ends.
    home.queue(*(f"m{number}" for number in range(30)), "z")
    home.fill("a", COUNT)
    for source, target in ["az", "za"]:
        destination = {
            "local": {"dest_queue": target},
            "amqp091": {"dest_uri": home.uri, "dest_queue": target},
            "amqp10": {"dest_uri": f"{home.address}?hostname=vhost:{home.v}", "dest_address": f"/queues/{target}"},
        }[protocol]
        home.shovel(source, src_queue=source, src_prefetch_count=10, ack_mode=ack_mode, dest_protocol=protocol, **destination)

    for name in "123":
        await_round(home, "a")
        assert back_up(home, tmp_path / name) == set(range(COUNT))

    # The holds have neither lost nor repeated a message.
    home.api("DELETE", f"parameters/shovel/{home.v}/z")
    until(lambda: home.channel.queue_declare("z", passive=True).method.consumer_count == 0)
    home.await_depth("z", COUNT)
    assert sorted(int(line["payload"]) for line in home.export("z")) == list(range(COUNT))


@alone
def test_jobs_that_circle_through_atomic_commits_are_saved(home: Site, tmp_path: Path) -> None:
    home.queue(*(f"m{number}" for number in range(30)))
    home.queue("z", x_queue_type="quorum", x_atomic_commit=True)
    home.fill("a", COUNT, x_queue_type="quorum", x_atomic_commit=True)
    committed = {"a": 0, "z": 0}
    stop = Event()

    def work(source: str, target: str) -> None:
        channel = home.connect()
        channel.basic_qos(prefetch_count=5)
        channel.tx_select()
        for method, properties, body in channel.consume(source, inactivity_timeout=0.1):
            if stop.is_set():
                break
            if method:
                channel.basic_publish("", target, body, properties)
                channel.basic_ack(method.delivery_tag)
                channel.tx_commit()
                committed[source] += 1
        channel.connection.close()

    with ThreadPoolExecutor() as pool:
        workers = [pool.submit(work, *queues) for queues in ["az", "za"]]
        try:
            for name in "123":
                before = committed["z"]
                until(lambda before=before: committed["z"] > before + COUNT)
                assert back_up(home, tmp_path / name) == set(range(COUNT))
        finally:
            stop.set()
        for worker in workers:
            worker.result()


@alone
def test_a_backup_warns_of_messages_that_only_a_shovel_has(home: Site, tmp_path: Path) -> None:
    home.policy("^full$", max_length=1, overflow="reject-publish")
    home.queue("full")
    home.fill("q", 3)
    home.shovel(src_queue="q", dest_queue="full", ack_mode="on-publish")
    until(lambda: len(home.export("q")) < 2)
    home.queue("a", "z")
    home.shovel("other", src_queue="a", dest_queue="z")
    home.shovel_status("other", state="running")

    with ThreadPoolExecutor() as pool:
        backup = pool.submit(home.tool, "backup", "create", tmp_path / "stuck", status=1)
        # A shovel that is stopped during this long hold must leave no original of what it has moved.
        sent = 0
        while not backup.done() and len(home.export("a")) < 3:
            home.publish("a")
            sent += 1
            home.await_depth("z", sent)
        home.api("DELETE", f"parameters/shovel/{home.v}/other")
        assert f'Shovel "s" in vhost "{home.vhost}" has the ack-mode' in backup.result()
    until(lambda: not home.export("a"))
    home.channel.queue_purge("z")

    # The first shovel is between two attempts, and the backup waits for the next.
    home.api("DELETE", f"policies/{home.v}/p")
    assert back_up(home, tmp_path / "freed") == {0, 1, 2}


@alone
def test_shovels_to_and_from_another_broker_cause_no_warning(home: Site, peer: Site, tmp_path: Path) -> None:
    peer.queue("full", x_max_length=1, x_overflow="reject-publish")
    home.queue("stuck")
    home.publish("stuck", range(COUNT, COUNT + 2))
    home.shovel("stuck", src_queue="stuck", dest_uri=peer.uri, dest_queue="full")
    peer.await_depth("full", 1)

    peer.fill("q", COUNT)
    home.shovel("in", src_uri=peer.uri, src_queue="q", dest_queue="q", src_prefetch_count=10)
    home.shovel("out", src_queue="q", dest_uri=peer.uri, dest_queue="q", src_prefetch_count=10)
    await_round(home, "out")
    assert COUNT + 1 in back_up(home, tmp_path)
    await_round(home, "out")


@alone
@pytest.mark.parametrize("source", ["local", "remote"])
def test_a_restored_shovel_resumes_at_its_position_in_a_stream(home: Site, peer: Site, tmp_path: Path, source: str) -> None:
    with peer.sibling("-source") as other:
        site, uri = (home, home.local) if source == "local" else (other, other.uri)
        site.queue("log", x_queue_type="stream")
        site.channel.confirm_delivery()
        home.policy("^out$", max_length=5, overflow="reject-publish")
        shovel = {"src_uri": uri, "src_queue": "log", "src_consumer_args": {"x-stream-offset": "next"}, "dest_queue": "out"}
        home.shovel(**shovel)
        home.shovel_status(state="running")
        site.publish("log", range(5))
        home.shovel_status(forwarded=5)

        # A shovel saves its position when it restarts. The later messages wait for the full destination.
        home.shovel(**shovel, src_prefetch_count=100)
        home.shovel_status(forwarded=0, state="running")
        site.publish("log", range(5, 10))
        home.tool("backup", "create", tmp_path / "backup")

        peer.tool("backup", "restore", tmp_path / "backup", "--vhost", home.vhost, "--remote-links")
        peer.api("DELETE", f"policies/{peer.v}/p")
        peer.shovel_status(forwarded=5)
        assert sorted(int(body) for _, _, body in peer.take("out", 10)) == list(range(10))
