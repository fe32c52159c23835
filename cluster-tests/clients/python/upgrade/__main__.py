"""Follows the manual's upgrade guide with a loaded primary and its standby: up, back, up again, and a promotion."""

import argparse
import copy
import json
import shutil
import signal
import sys
import tempfile
import time
from datetime import datetime
from pathlib import Path

from maintenance.cluster import FIRST_PORT, Cluster, Vhost, wait_for
from maintenance.flow import Run, clock
from maintenance.under_load import traffic
from scenario import HOST

from upgrade.backlog import Backlog, SessionBacklog

NODES = 3
FLAG = "warren_0.9.0"
OLD_MACHINE_VERSION = 8
NEW_MACHINE_VERSION = 9
WAY_BACK = f"quorum_queue.machine_version_limit = {OLD_MACHINE_VERSION}\n"


class Site(Cluster):
    """A cluster whose nodes and commands run the binary that was installed last."""

    def __init__(self, release: Path, directory: Path, first_port: int) -> None:
        super().__init__(directory / "warren", directory, first_port)
        directory.mkdir()
        self.install(release)

    def install(self, release: Path) -> None:
        """Replaces the file as a package manager does."""
        Path(shutil.copy(release, self.directory / "unpacked")).replace(self.binary)

    def restart(self, release: Path, setting: str) -> None:
        announce(f"the {self.directory.name} restarts with {release} {setting.strip()}")
        self.install(release)
        for node in self.nodes:
            node.config.write_text(node.config.read_text().replace(WAY_BACK, "") + setting)

        self.nodes[1].run("upgrade", "rolling_restart")
        assert all(Path(f"/proc/{node.pid()}/exe").samefile(self.binary) for node in self.nodes)

    def await_copy(self) -> None:
        """Waits until this standby has everything that its primary has now."""
        # Cluster time may be 50 ms off the wall clock.
        now = time.time() + 0.1

        def is_complete() -> bool:
            until = self.nodes[0].api("GET", "standby").get("complete_until")
            return bool(until) and datetime.fromisoformat(until).timestamp() > now

        wait_for("the standby to catch up", is_complete)

    def machine_version(self) -> int:
        """The lowest version in effect on a replica of the quorum queues."""
        rows = json.loads(self.nodes[0].run("queues", "versions", "--queue-pattern", "quorum", "--formatter", "json"))
        return min(row["effective"] or 0 for row in rows)


def announce(step: str) -> None:
    print(clock(time.time()), step)


def upgrade(primary: Site, standby: Site, old: Path, new: Path) -> None:
    # The standby never runs an older release than its primary.
    up = [(standby, new), (primary, new)]
    back = [(primary, old), (standby, old)]
    with traffic(Vhost(primary), range(NODES), restarts=True):
        for site, release in up + back + up:
            site.restart(release, WAY_BACK)
            standby.await_copy()
        for site in standby, primary:
            announce(f"the {site.directory.name} enables {FLAG}")
            site.nodes[0].run("ctl", "enable_feature_flag", FLAG)
            standby.await_copy()

    standby.restart(new, "")
    with traffic(Vhost(primary), range(NODES), restarts=True):
        primary.restart(new, "")
    wait_for("the new machine version", lambda: primary.machine_version() == NEW_MACHINE_VERSION)


def rehearse(primary: Site, standby: Site, old: Path, new: Path) -> None:
    for site in primary, standby:
        site.grow_to(NODES)
        site.nodes[0].run("ctl", "enable_feature_flag", "all")

    announce("filling the backlogs")
    run = Run(Vhost(primary), set(range(NODES)), restarts=True)
    backlogs = [Backlog(run, kind) for kind in ("classic", "mirrored", "quorum", "stream")] + [SessionBacklog(run, "quorum")]
    for backlog in backlogs:
        backlog.declare()
        backlog.fill()
    urls = [f"http://guest:guest@{HOST}:{node.http}" for node in primary.nodes]
    standby.nodes[0].run("standby", "follow", *urls, "--vhost", run.vhost.name)
    standby.await_copy()

    for backlog in backlogs:
        backlog.start()
    upgrade(primary, standby, old, new)
    run.command_ended = time.time()
    run.disconnect.set()
    wait_for("the clients to leave", lambda: not any(thread.is_alive() for backlog in backlogs for thread in backlog.threads))

    # An unplanned promotion leaves the primary serving, so both clusters' queues can be read.
    standby.await_copy()
    standby.nodes[0].run("standby", "promote")
    announce("reading the promoted standby")
    promoted = copy.copy(run.vhost)
    promoted.nodes = standby.nodes
    for backlog in backlogs:
        if backlog.kind != "classic":
            backlog.check_contents(promoted)

    announce("reading the primary")
    for backlog in backlogs:
        backlog.check_contents(run.vhost)
    for backlog in backlogs:
        backlog.check_pauses()


def main() -> None:
    parser = argparse.ArgumentParser("upgrade.sh", description=__doc__)
    parser.add_argument("old", type=Path, help="the binary of the previous release")
    parser.add_argument("new", type=Path, help="the binary of this release")
    options = parser.parse_args()

    # The nodes have process groups of their own, so only unwinding ends them.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("the rehearsal was terminated"))
    directory = Path(tempfile.mkdtemp(prefix="upgrade-"))
    announce(f"a failure leaves the nodes' logs and data in {directory}")
    with (
        Site(options.old, directory / "primary", FIRST_PORT) as primary,
        Site(options.old, directory / "standby", FIRST_PORT + 1000) as standby,
    ):
        rehearse(primary, standby, options.old, options.new)
    shutil.rmtree(directory)
    announce("passed")


if __name__ == "__main__":
    main()
