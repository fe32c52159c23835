"""Follows the manual's upgrade guide with a loaded primary and its standby: up, back, up again, and a promotion.

First it tries the upgrade on clusters that are not ready for it.
"""

import argparse
import copy
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from maintenance.cluster import CLASSIC_KINDS, FIRST_PORT, Vhost, wait_for
from maintenance.flow import Run
from maintenance.under_load import traffic
from scenario import HOST

from upgrade import unprepared
from upgrade.backlog import Backlog, SessionBacklog
from upgrade.site import NODES, Site, announce

FLAG = "warren_0.11.0"


def upgrade(primary: Site, standby: Site, old: Path, new: Path) -> None:
    # The standby never runs an older release than its primary.
    up = [(standby, new), (primary, new)]
    back = [(primary, old), (standby, old)]
    with traffic(Vhost(primary), range(NODES), restarts=True, has_old_nodes=True):
        for site, release in up + back + up:
            site.restart(release)
            standby.await_copy()
        for site in standby, primary:
            announce(f"the {site.directory.name} enables {FLAG}")
            site.nodes[0].run("ctl", "enable_feature_flag", FLAG)
            standby.await_copy()

    # The nodes must also open what they have written with the flag.
    standby.restart(new)
    with traffic(Vhost(primary), range(NODES), restarts=True):
        primary.restart(new)


def rehearse(primary: Site, standby: Site, old: Path, new: Path) -> None:
    for site in primary, standby:
        site.grow_to(NODES)
        site.nodes[0].run("ctl", "enable_feature_flag", "all")

    announce("filling the backlogs")
    run = Run(Vhost(primary), set(range(NODES)), restarts=True)
    backlogs = [Backlog(run, kind) for kind in (*CLASSIC_KINDS, "quorum", "stream")] + [SessionBacklog(run, "quorum")]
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
        # A standby copies only the queues that have replicas.
        if not backlog.has_one_copy():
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
    for story in unprepared.STORIES:
        with Site(options.old, directory / story.__name__, FIRST_PORT) as site:
            announce(story.__name__.replace("_", " "))
            story(site, options.old, options.new)
    with (
        Site(options.old, directory / "primary", FIRST_PORT) as primary,
        Site(options.old, directory / "standby", FIRST_PORT + 1000) as standby,
    ):
        rehearse(primary, standby, options.old, options.new)
    shutil.rmtree(directory)
    announce("passed")


if __name__ == "__main__":
    main()
