"""Backups that are refused, and restores of a part. They use the backup of `whole_cluster`."""

from backup.site import REFUSED, Site, parse


def test_a_damaged_backup_is_refused(site: Site) -> None:
    backup, before = site.files / "backup", site.http("GET", "definitions")
    last = max(backup.glob("queue-*"))
    # A restore does not read run.json, which only reserves the directory.
    for path in [last, *(path for path in backup.iterdir() if not path.name.startswith(("queue-", "run.")))]:
        whole = path.read_bytes()
        flipped = bytearray(whole)
        flipped[len(whole) // 2] ^= 1
        for content in (flipped, whole[:-1], None):
            path.unlink()
            if content:
                path.write_bytes(content)
            for command in ("verify", "restore"):
                site.run("backup", command, backup, status=REFUSED, says=path.name.partition(".")[0])
        path.write_bytes(whole)
    site.run("backup", "create", backup, status=REFUSED, says="not empty")
    site.run("backup", "restore", backup, "--queue", "absent", status=REFUSED, says="has no queue 'absent'")
    site.run("backup", "restore", backup, "--vhost", "absent", status=REFUSED, says="has no virtual host")
    for name, kind, reason in [("quorum", "quorum", "--append"), ("events", "stream", "offsets"), ("events", "classic", "type")]:
        site.publish(site.declare(name, kind), ["new"])
        site.run("backup", "restore", backup, status=REFUSED, says=reason)
        site.channel.queue_delete(name)
    assert site.http("GET", "definitions") == before


def test_parts_are_restored(site: Site) -> None:
    backup = site.files / "backup"
    site.run("ctl", "delete_vhost", "shop")
    site.run("ctl", "delete_user", "app")
    for name in ("quorum", "classic"):
        site.channel.queue_delete(name)
    site.run("backup", "restore", backup, "--vhost", "shop", says='did not restore the permissions of user "app"')
    site.run("backup", "restore", backup, "--vhost", "shop", "--users", status=1, says='user "app" does not exist')
    assert [line["payload"] for line in site.export("orders", "shop")] == ["order"]

    # An application has declared its queue again, with another type.
    route = {"dead_letter_exchange": "", "dead_letter_routing_key": "dead"}
    site.publish(site.declare("quorum", "classic", **route), ["new"])
    site.run("backup", "restore", backup, "--queue", "quorum", "--append")
    site.publish("quorum", ["bound"], "amq.direct")
    saved = [line["payload"] for line in parse(site.run("messages", "salvage", backup, "--queue", "quorum"))]
    assert saved and [line["payload"] for line in site.export("quorum")] == ["new", *saved, "bound"]
    site.http("GET", "queues/%2F/classic", 404)

    site.channel.queue_purge("quorum")
    site.run("backup", "restore", backup, "--queue", "quorum", status=1, says="--again")
    site.run("backup", "restore", backup, "--queue", "quorum", "--again")
    assert site.depth("quorum") == len(saved)

    # A queue that cannot take its messages holds up no other.
    site.channel.queue_delete("quorum")
    site.declare("quorum", "quorum", max_length=1, **route)
    site.run("backup", "restore", backup, status=REFUSED, says="length limit")
    assert (site.depth("quorum"), site.depth("classic")) == (0, len(saved))

    # The deleted user returns only when that is asked for.
    site.http("GET", "users/app", 404)
    site.run("backup", "restore", backup, "--users", status=REFUSED, says="length limit")
    site.http("GET", "users/app")
