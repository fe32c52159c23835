"""Three intervals of one node's schedule."""

import json

from harness.wait import eventually

from backup.bucket import DESTINATION, SECRET, Bucket
from backup.site import WAIT, Site


def test_it_names_the_cause_of_a_failure(site: Site, bucket: Bucket) -> None:
    assert SECRET not in site.run("ctl", "environment")

    bucket.await_run("last")
    assert "NoSuchBucket" in bucket.findings()["backup_failed"]


def test_a_clean_backup_is_reported(site: Site, bucket: Bucket) -> None:
    run = bucket.await_run("last_clean")
    assert bucket.findings() == {}
    assert f"warren_backup_last_success_timestamp_seconds {run['updated_at'] // 1000}" in site.run("diagnostics", "metrics")
    (site.files / "first").write_text(run["address"])


def test_only_the_older_scheduled_backup_is_pruned(site: Site, bucket: Bucket) -> None:
    first = (site.files / "first").read_text()
    run = bucket.await_run("last_clean", lambda run: run["address"] != first)
    by_hand, scheduled = bucket.backups()
    assert by_hand["scheduled_by"] is None
    assert (f"{DESTINATION}/{scheduled['name']}", scheduled["state"]) == (run["address"], "clean")
    assert bucket.rclone("ls", first) == ""

    def listed() -> list[tuple[str, str, bool]]:
        rows = json.loads(site.http("GET", "backup-schedule/backups"))["backups"]
        return [(row["address"], row["state"], row["own"]) for row in rows]

    assert eventually(lambda: listed() == [(run["address"], "clean", True)], WAIT), listed()
