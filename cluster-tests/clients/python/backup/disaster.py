"""A cluster under load keeps its schedule, loses its disks, and is restored as the guide says."""

import os
import signal
import time

from harness.wait import eventually

from backup.bucket import DESTINATION, Bucket
from backup.site import KINDS, WAIT, Line, Site


def bodies(batch: str) -> list[str]:
    return [f"{batch} {number}".ljust(2000) for number in range(500)]


def publish(site: Site, batch: str) -> None:
    for kind in KINDS:
        site.publish(site.declare(kind, kind), bodies(batch))


def next_run(bucket: Bucket, which: str) -> Line:
    now = time.time() * 1000
    return bucket.await_run(which, lambda run: run["started_at"] > now)


def test_another_node_takes_over_when_the_owner_is_killed(site: Site, bucket: Bucket) -> None:
    publish(site, "early")
    run = next_run(bucket, "running")
    assert eventually(lambda: any(run["address"].endswith(row["name"]) for row in bucket.backups()), WAIT)
    owner = next(node for node in site.nodes if node["name"] == run["node"])
    os.kill(owner["pid"], signal.SIGKILL)
    site.nodes.remove(owner)

    # Every queue has a majority of its replicas on the other nodes.
    successor = next_run(bucket, "last")
    assert successor["node"] != run["node"]
    assert bucket.backups()[-1]["state"] == "clean", successor


def test_the_schedule_outlasts_a_rolling_restart(site: Site, bucket: Bucket) -> None:
    publish(site, "late")
    bucket.await_run("running")
    site.run("upgrade", "rolling_restart")
    next_run(bucket, "last_clean")
    assert bucket.findings() == {}


def test_a_new_cluster_prunes_nothing_and_is_restored(site: Site, bucket: Bucket) -> None:
    bucket.await_run("last_clean")
    print(site.run("backup", "list", DESTINATION))
    *_, old, empty = [row for row in bucket.backups() if row["state"] == "clean"]
    assert empty["messages"] == 0
    assert empty["scheduled_by"] != old["scheduled_by"]

    site.run("backup", "restore", f"{DESTINATION}/{old['name']}", says=f"found {old['messages']}, arrived {old['messages']}")
    restored = {row["name"]: site.export(row["name"]) for row in site.rows("list_queues", "name")}
    assert sum(map(len, restored.values())) == old["messages"]
    for kind in KINDS:
        assert [line["payload"] for line in restored[kind]] == bodies("early") + bodies("late")
