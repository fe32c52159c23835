"""A cluster whose release can be replaced."""

import shutil
import time
from datetime import datetime
from pathlib import Path

from maintenance.cluster import Cluster, wait_for
from maintenance.flow import clock

NODES = 3


def announce(step: str) -> None:
    print(clock(time.time()), step)


class Site(Cluster):
    """A cluster whose nodes and commands run the binary that was installed last."""

    def __init__(self, release: Path, directory: Path, first_port: int) -> None:
        super().__init__(directory / "warren", directory, first_port)
        directory.mkdir()
        self.install(release)

    def install(self, release: Path) -> None:
        """Replaces the file as a package manager does."""
        Path(shutil.copy(release, self.directory / "unpacked")).replace(self.binary)

    def restart(self, release: Path) -> None:
        announce(f"the {self.directory.name} restarts with {release}")
        self.install(release)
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
