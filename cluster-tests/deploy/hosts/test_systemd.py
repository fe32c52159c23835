"""The Debian package and its unit. It changes the machine for good, so it runs only in the guest."""

import os
import subprocess
import unittest
from pathlib import Path

from commands import TIMEOUT, run, until
from traffic import Traffic, loopback

PACKAGE = os.environ["WARREN_TEST_PACKAGE"]
# The packaged unit, and two copies with other nodes.
UNITS = ["warren", "warren2", "warren3"]
NODES = ["rabbit@guest", "second@guest", "third@guest"]
PORTS = [5672, 5673, 5674]
SETTINGS = Path("/etc/warren/conf.d/settings.conf")


def show(name: str, unit: str = "warren") -> str:
    return run("systemctl", "show", "--value", "--property", name, unit).strip()


def configure_cluster() -> None:
    seeds = [f"cluster_formation.classic_config.nodes.{n} = {node}:{PORTS[n] + 20000}\n" for n, node in enumerate(NODES)]
    Path("/etc/warren/conf.d/cluster.conf").write_text("".join(seeds))

    packaged = Path("/lib/systemd/system/warren.service").read_text()
    for unit, node, port in zip(UNITS[1:], NODES[1:], PORTS[1:], strict=True):
        variables = f"[Service]\nEnvironment=WARREN_NODENAME={node} WARREN_NODE_PORT={port}\n"
        Path(f"/etc/systemd/system/{unit}.service").write_text(packaged + variables)


class Package(unittest.TestCase):
    def test_three_nodes_outlast_a_crash_and_an_upgrade(self) -> None:
        run("dpkg", "--install", PACKAGE)
        self.assertEqual(show("ActiveState"), "inactive")
        try:
            self.check_wrong_setting()
            configure_cluster()
            run("timeout", str(TIMEOUT), "systemctl", "enable", "--now", *UNITS)

            # A unit that has started serves clients and commands.
            traffic = Traffic(lambda: [loopback(port) for port in PORTS])
            self.addCleanup(traffic.stop)
            run("warren", "ctl", "await_online_nodes", "3")
            for check in [self.check_crash, self.check_upgrade]:
                traffic.await_progress()
                check()
            traffic.await_progress()
            self.assertEqual(traffic.lost(), set())
            self.check_purge()
        except Exception:
            print(run("journalctl", "--unit", "warren*", "--lines", "100"))
            raise
        finally:
            subprocess.run(["systemctl", "stop", *UNITS], capture_output=True, check=False)

    def check_wrong_setting(self) -> None:
        SETTINGS.write_text("heartbeat = often\n")
        subprocess.run(["systemctl", "start", "warren"], capture_output=True, check=False)
        self.assertEqual([show("ActiveState"), show("ExecMainStatus")], ["failed", "78"])
        SETTINGS.unlink()

    def check_crash(self) -> None:
        run("systemctl", "kill", "--kill-whom", "main", "--signal", "KILL", "warren")
        until("the restart", lambda: show("NRestarts") == "1" and show("SubState") == "running")

    def check_upgrade(self) -> None:
        processes = [show("MainPID", unit) for unit in UNITS]
        run("systemctl", "reload", "warren")
        run("dpkg", "--install", PACKAGE)
        self.assertEqual(os.readlink(f"/proc/{processes[0]}/exe").split()[-1], "(deleted)")

        SETTINGS.write_text("heartbeat = 47\n")
        run("warren", "upgrade", "rolling_restart", "--timeout", str(TIMEOUT))
        for unit, node, process in zip(UNITS, NODES, processes, strict=True):
            self.assertEqual([show("MainPID", unit), show("SubState", unit)], [process, "running"])
            self.assertEqual(os.readlink(f"/proc/{process}/exe"), "/usr/bin/warren")
            self.assertRegex(run("warren", "ctl", "--node", node, "environment"), r"heartbeat\W+47")

    def check_purge(self) -> None:
        run("dpkg", "--purge", "warren")
        self.assertEqual([show("ActiveState"), show("Result")], ["inactive", "success"])
        self.assertTrue(Path("/var/lib/warren", NODES[0], "node.json").is_file())
