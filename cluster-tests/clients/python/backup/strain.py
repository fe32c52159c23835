"""Backups that are slow or large, on a node whose schedule copies one megabyte a second."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

from harness.wait import eventually

from backup.bucket import SCHEDULE_WAIT, Bucket
from backup.site import WAIT, Site

QUEUES = [f"slow-{number:02}" for number in range(72)]


def test_a_queue_that_waits_for_over_two_minutes_is_copied_as_of_the_start(site: Site, bucket: Bucket) -> None:
    bucket.await_run("last_clean")
    for queue in QUEUES:
        site.publish(site.declare(queue, "classic"), [bytes(2_000_000)])

    with subprocess.Popen(site.command("backup", "create", "s3://backups/slow", "--rate", 1, "--quiet")) as backup:
        assert eventually(lambda: "queue-" in bucket.rclone("ls", "s3://backups/slow"), WAIT, every=1)
        site.channel.queue_purge(QUEUES[-1])
        assert backup.wait() == 0
    site.run("backup", "verify", "s3://backups/slow", says=f"{len(QUEUES)} messages")


def test_a_run_stops_before_the_disk_alarm(site: Site, bucket: Bucket) -> None:
    address = bucket.await_run("running")["address"]

    def has_stopped() -> bool:
        # Other tests change the free space meanwhile.
        site.run("ctl", "set_disk_free_limit", shutil.disk_usage(site.nodes[0]["data"]).free - 200_000_000)
        return bucket.schedule()["running"] is None

    assert eventually(has_stopped, WAIT, every=1)
    assert "close to its disk alarm" in bucket.findings()["backup_failed"]
    assert bucket.rclone("ls", address) == ""


def test_a_stalled_store_fails_the_run_while_clients_go_on(site: Site, bucket: Bucket) -> None:
    address = bucket.await_run("running")["address"]
    assert eventually(lambda: "queue-" in bucket.rclone("ls", address), WAIT, every=1)
    rounds = 0

    def has_failed() -> bool:
        nonlocal rounds
        rounds += 1
        site.publish(QUEUES[-2], [b"served"])
        assert site.drain(QUEUES[-2])[-1][-1] == b"served"
        return bucket.schedule()["running"] is None

    os.kill(site.scenario.options.s3_pid, signal.SIGSTOP)
    try:
        assert eventually(has_failed, SCHEDULE_WAIT, every=0.5)
    finally:
        os.kill(site.scenario.options.s3_pid, signal.SIGCONT)
    assert rounds > 1
    assert "timeout" in bucket.findings()["backup_failed"]
    assert "X-Amz-" not in Path(site.nodes[0]["log"]).read_text()
    assert [row["state"] for row in bucket.backups()] == ["clean", "incomplete"]


def test_thousands_of_queues_are_declared(site: Site) -> None:
    for queue in QUEUES:
        site.channel.queue_delete(queue)
    queues = [{"vhost": "/", "name": f"many-{number}", "durable": True} for number in range(2000)]
    fanout = {"vhost": "/", "source": "amq.fanout", "destination_type": "queue", "routing_key": ""}
    definitions = site.files / "many.json"
    definitions.write_text(json.dumps({"queues": queues, "bindings": [fanout | {"destination": queue["name"]} for queue in queues]}))
    site.run("ctl", "import_definitions", definitions)
    site.publish("", [b"one"], exchange="amq.fanout")


def test_each_of_them_is_saved(site: Site, bucket: Bucket) -> None:
    run = bucket.await_run("last", lambda run: not run["error"])
    assert bucket.backups()[-1]["messages"] == 2000
    (site.files / "many").write_text(run["address"])
    site.run("ctl", "delete_vhost", "/")


def test_a_backup_with_three_pages_of_objects_is_pruned(site: Site, bucket: Bucket) -> None:
    many = (site.files / "many").read_text()
    bucket.await_run("last_clean", lambda run: run["address"] != many)
    assert bucket.rclone("ls", many) == ""
