"""The commands with s3:// addresses, and what their format saves."""

import json

import pika
import pytest

from backup.bucket import DESTINATION, Bucket
from backup.site import KINDS, REFUSED, WAIT, Site, same

TARGETS = ["full-classic", "full-quorum", "roomy"]
RESULTS = [b"result %d" % number for number in range(8)]


def test_the_bucket_is_created(bucket: Bucket) -> None:
    bucket.rclone("mkdir", "s3://backups")


def test_the_commands_take_addresses(site: Site, bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    for kind in KINDS:
        site.publish(site.declare(kind, kind), [f"{kind} {number}" for number in range(3)])
    large = [bytes([number]) * 2_200_000 for number in range(5)]
    site.publish(site.declare("large", "classic"), large)
    before = {kind: site.export(kind) for kind in KINDS}

    address = f"{DESTINATION}/by hand+ä"
    site.run("backup", "create", address, "--format", 1, status=REFUSED, says="only in format 2")
    site.run("backup", "create", address, says="found 14, arrived 14")
    for taken in [address, DESTINATION]:
        site.run("backup", "create", taken, status=REFUSED, says="is not empty")
    assert [(row["name"], row["state"], row["messages"]) for row in bucket.backups()] == [("by hand+ä", "complete", 14)]
    with monkeypatch.context() as patch:
        patch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
        site.run("backup", "verify", address, status=REFUSED, says="SignatureDoesNotMatch")

    # One queue is restored although the pages of another are gone.
    copy = site.files / "copy"
    bucket.rclone("copy", address, copy)
    bucket.rclone("deletefile", f"{address}/queue-000001.pages.0.00000000")
    for queue in [*KINDS, "large"]:
        site.channel.queue_delete(queue)
    site.run("backup", "verify", address, status=REFUSED, says="it is missing")
    site.run("backup", "restore", address, "--queue", "large")

    site.run("backup", "restore", copy)
    assert [body for *_, body in site.drain("large")] == large
    for kind in KINDS:
        same(site.export(kind), before[kind])

    first, second, *_ = sorted(copy.glob("queue-000002.*"))
    for content in [second.read_bytes(), first.read_bytes()[:-1], b""]:
        first.write_bytes(content)
        site.run("backup", "verify", copy, status=REFUSED, says="corrupt")


def test_a_backup_lacks_a_message_that_was_just_acknowledged(site: Site) -> None:
    for kind in ["classic", "quorum"]:
        queue = site.declare(f"settled-{kind}", kind)
        site.publish(queue, ["done", "held"])
        with site.connect() as worker:
            deliveries = worker.consume(queue, inactivity_timeout=WAIT)
            done, _ = (next(deliveries)[0] for _ in range(2))
            worker.basic_ack(done.delivery_tag)
            # The reply shows that the node has read the acknowledgement. It asks nothing of the queue.
            worker.exchange_declare("amq.fanout", passive=True)
            site.run("backup", "create", site.files / queue)

        saved = json.loads((site.files / queue / "manifest.json").read_text())["queues"]
        assert [entry["messages"] for entry in saved if entry["name"] == queue] == [1]
        site.channel.queue_delete(queue)


@pytest.mark.usefixtures("bucket")
def test_waiting_results_are_saved(site: Site) -> None:
    site.declare("roomy", "quorum")
    for kind in ["classic", "quorum"]:
        site.declare(f"full-{kind}", kind, max_length=1, overflow="reject-publish")
    for target in TARGETS:
        site.channel.queue_bind(target, "amq.fanout")
    site.publish(site.declare("jobs", "quorum", atomic_commit=True), RESULTS)

    with site.connect() as worker:
        worker.tx_select()
        jobs = worker.consume("jobs", inactivity_timeout=WAIT)
        for _ in RESULTS:
            method, _, body = next(jobs)
            worker.basic_publish("amq.fanout", "", body, pika.BasicProperties(delivery_mode=2))
            worker.basic_ack(method.delivery_tag)
            worker.tx_commit()
    site.await_depth("roomy", len(RESULTS))

    site.run("backup", "create", "s3://backups/results")
    site.run("backup", "create", site.files / "results")
    queues = json.loads((site.files / "results/manifest.json").read_text())["queues"]
    assert [queue["name"] for queue in queues if "results" in queue] == ["full-classic", "full-quorum"]

    # The source must have passed everything on before queues of the same names come back.
    for target in TARGETS:
        with site.connect() as channel:
            deliveries = channel.consume(target, auto_ack=True, inactivity_timeout=WAIT)
            assert [next(deliveries)[2] for _ in RESULTS] == RESULTS
    for queue in ["jobs", *TARGETS, *KINDS]:
        site.channel.queue_delete(queue)
    site.run("backup", "restore", "s3://backups/results")


def test_restored_results_reach_each_target_once_also_after_a_restart(site: Site) -> None:
    assert site.depth("jobs") == 0
    for target in TARGETS:
        assert [body for *_, body in site.drain(target)] == RESULTS, target
