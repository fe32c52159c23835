"""Restores that are interrupted. Messages repeat their content, so that only their number and order tell them apart."""

import subprocess

from harness.wait import eventually

from backup.site import KINDS, WAIT, Site

BODIES = [f"{number % 3:<8000}" for number in range(1300)]
TIMEOUT = 75


def empty(site: Site) -> None:
    for kind in KINDS:
        site.channel.queue_delete(kind)
        site.declare(kind, kind)


def test_a_failed_restore_leaves_pages_in_doubt(site: Site) -> None:
    """The node counts three pages, and then fails between publishing a page and counting it."""
    for kind in KINDS:
        site.publish(site.declare(kind, kind), BODIES)
    site.run("backup", "create", site.files / "backup")
    empty(site)
    for kind in KINDS:
        site.run("backup", "restore", site.files / "backup", "--queue", kind, status=TIMEOUT)
        assert 0 < site.depth(kind) < len(BODIES)


def test_the_restore_is_finished(site: Site) -> None:
    site.run("backup", "restore", site.files / "backup")
    for kind in KINDS:
        assert [line["payload"] for line in site.export(kind)] == BODIES, (kind, site.depth(kind))


def test_a_killed_command_repeats_nothing(site: Site) -> None:
    empty(site)
    restore = site.command("backup", "restore", site.files / "backup", "--quiet")
    for kind in KINDS:
        with subprocess.Popen([*restore, "--queue", kind, "--rate", "1"]) as process:
            assert eventually(lambda queue=kind: site.depth(queue), WAIT, every=0.001)
            process.kill()
    with subprocess.Popen(restore) as concurrent:
        test_the_restore_is_finished(site)
    assert concurrent.returncode == 0
    assert [site.depth(kind) for kind in KINDS] == [len(BODIES)] * len(KINDS)
