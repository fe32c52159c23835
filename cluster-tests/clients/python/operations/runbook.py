"""Runs the manual's procedures on five hosts that are directories, and checks what each task promises."""

import argparse
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import Callable
from pathlib import Path

import pika
from scenario import CheckFailed, Scenario, run

HERE = Path(__file__).resolve().parent
GUIDES = HERE.parents[3] / "docs/guides"
HOSTS = [f"host{number}" for number in range(1, 6)]
FIRST_THREE = {f"{host}@localhost" for host in HOSTS[:3]}
QUEUES = {"orders": "quorum", "invoices": "quorum", "events": "stream"}
# The heading of each procedure with its page, in the order in which they run.
TASKS = {
    "Form a cluster": "clustering.md",
    "Add a node": "resizing.md",
    "Remove a node": "resizing.md",
    "Replace a lost node": "resizing.md",
    "Change a setting": "operating.md",
    "Upgrade": "upgrades.md",
    "Restart through systemd": "operating.md",
    "Change the secret": "clustering.md",
    "Renew a certificate": "security.md",
    "The cluster has no quorum": "recovery.md",
}
# The hosts that are lost before a block, by its heading and its index there.
LOSSES = {
    ("Remove a node", 1): ["host4"],
    ("Replace a lost node", 0): ["host2"],
    ("The cluster has no quorum", 0): ["host2", "host3"],
}


def host_blocks(text: str) -> list[str]:
    """The indented blocks of commands that use `ssh`."""
    blocks = re.findall(r"(?:^    .*\n)+", text, flags=re.MULTILINE)
    return [textwrap.dedent(block) for block in blocks if "ssh " in block]


def procedure(task: str) -> list[str]:
    """The blocks below the task's heading, including the blocks of its subsections."""
    _, level, rest = re.split(rf"^(#+) {task}$", (GUIDES / TASKS[task]).read_text(), flags=re.MULTILINE)
    return host_blocks(re.split(rf"^#{{1,{len(level)}}} ", rest, flags=re.MULTILINE)[0])


class Site:
    """The operator's machine, with the hosts below its working directory."""

    def __init__(self, scenario: Scenario, root: Path) -> None:
        self.scenario = scenario
        self.root = root
        self.peer_ports = dict(zip(HOSTS, scenario.options.peer_ports.split(","), strict=True))

        (root / "bin").mkdir()
        for name in ("ssh", "sudo", "systemctl", "apt"):
            (root / "bin" / name).symlink_to(HERE / "runbook_host.sh")
        try:
            os.link(scenario.options.warren, root / "next-release")
        except OSError:
            shutil.copy(scenario.options.warren, root / "next-release")
        (root / "warren.deb").write_text(str(root / "next-release"))

        for host in HOSTS:
            self.install(host)
            self.issue(host, "renewed")

    def issue(self, stem: str, name: str) -> None:
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {stem}.key"
        self.shell(f"openssl req -x509 {key} -out {stem}.pem -subj /CN={name} -addext subjectAltName=DNS:localhost")

    def install(self, host: str) -> None:
        """Lays out what the package does, and gives the host its own ports."""
        for directory in ("etc/warren/conf.d", "var/lib/warren", "usr/bin"):
            (self.root / host / directory).mkdir(parents=True)
        (self.root / host / "usr/bin/warren").symlink_to(self.scenario.options.warren)
        self.issue(f"{host}/etc/warren/node", "first")

        etc = self.root / host / "etc/warren"
        port = self.scenario.ports[HOSTS.index(host)]
        lines = [
            f"listeners.tcp.1 = 127.0.0.1:{port}",
            f"listeners.ssl.1 = 127.0.0.2:{port}",
            f"ssl_options.certfile = {etc}/node.pem",
            f"ssl_options.keyfile = {etc}/node.key",
            "peer.ip = 127.0.0.1",
            f"peer.port = {self.peer_ports[host]}",
        ]
        (etc / "conf.d/host.conf").write_text("\n".join(lines))

    def pid(self, host: str) -> int:
        return int((self.root / host / "service.pid").read_text())

    def kill(self, host: str) -> None:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            os.kill(self.pid(host), signal.SIGKILL)
        self.shell(f"ssh {host} systemctl stop warren")

    def lose(self, host: str) -> None:
        self.kill(host)
        shutil.rmtree(self.root / host)
        self.install(host)

    def localize(self, script: str) -> str:
        """Makes the paths relative to a host's directory, and moves the nodes to loopback."""
        script = re.sub(r" /(etc|var/lib)/warren", r" \1/warren", script)
        self.scenario.equal("paths outside the hosts", re.findall(r"[\s<>'\"]/(?!dev/stdin)\S*", script), [])
        script = re.sub(r"= rabbit@(\w+)", lambda seed: f"{seed[0]}:{self.peer_ports[seed[1]]}", script)
        return re.sub(r"rabbit@([$\w]+)", r"\1@localhost", script)

    def shell(self, script: str) -> str:
        environment = {"PATH": f"{self.root}/bin:{os.environ['PATH']}", "HOSTS": str(self.root)}
        command = ["timeout", "240", "bash", "-exc", script]
        done = subprocess.run(command, cwd=self.root, env=environment, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise CheckFailed(f"status {done.returncode}:\n{done.stderr}\n{done.stdout}")
        return done.stdout

    def ctl(self, words: str, host: str = "host1") -> str:
        return self.shell(f"ssh {host} warren ctl {words} --formatter json")

    def members(self) -> list[set[str]]:
        return [set(queue["members"]) for queue in json.loads(self.ctl("list_queues members"))]

    def findings(self) -> list[str]:
        return [finding["reason"] for finding in json.loads(self.ctl("cluster_status"))["findings"]]

    def becomes(self, what: str, read: Callable[[], object], expected: object) -> None:
        deadline = time.monotonic() + 90
        while (got := read()) != expected and time.monotonic() < deadline:
            time.sleep(0.2)
        self.scenario.equal(what, got, expected)

    def fill_queues(self) -> None:
        with self.scenario.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for name, kind in QUEUES.items():
                channel.queue_declare(name, durable=True, arguments={"x-queue-type": kind})
                channel.basic_publish("", name, b"kept", pika.BasicProperties(delivery_mode=2))

    def verify(self, task: str, earlier_pid: int | None) -> None:
        """Each task leaves a cluster without findings, in which every queue has three replicas and its message."""
        equal = self.scenario.equal
        if task == "Add a node":
            equal("nodes with replicas", len(set().union(*self.members())), len(HOSTS))
        else:
            self.becomes(f"{task}: replicas", self.members, [FIRST_THREE] * len(QUEUES))
        self.becomes(f"{task}: findings", self.findings, [])
        counts = [{"messages": 1}] * len(QUEUES)
        self.becomes(f"{task}: messages", lambda: json.loads(self.ctl("list_queues messages")), counts)

        if task == "Change a setting":
            equal(task, json.loads(self.ctl("environment", "host3"))["heartbeat"], 30)
        elif task == "Upgrade":
            equal(task, Path(f"/proc/{earlier_pid}/exe").readlink().name, "next-release")
        elif task == "Restart through systemd":
            self.scenario.check(task, self.pid("host3") != earlier_pid)
        elif task == "Change the secret":
            ping = f"ssh host1 warren ctl ping --address 127.0.0.1:{self.peer_ports['host1']} --cookie-file"
            self.shell(f"{ping} ../secret && ! {ping} ../previous")
        elif task == "Renew a certificate":
            self.becomes(task, lambda: "CN=renewed" in self.ctl("certificates", "host3"), True)


def follow(site: Site) -> None:
    tasks = {task: procedure(task) for task in TASKS}
    in_guides = {block for page in GUIDES.glob("*.md") for block in host_blocks(page.read_text())}
    site.scenario.equal("blocks that no task runs", in_guides.difference(*tasks.values()), set())

    losses = dict(LOSSES)
    pid = None
    for task, blocks in tasks.items():
        began = time.monotonic()
        for index, block in enumerate(blocks):
            for host in losses.pop((task, index), []):
                site.lose(host)
            site.shell(site.localize(block))

        if task == "Form a cluster":
            site.fill_queues()
        site.verify(task, pid)
        pid = site.pid("host3")
        print(f"{task}: {time.monotonic() - began:.1f} s", file=sys.stderr)
    site.scenario.equal("losses without a block", losses, {})


def body(scenario: Scenario) -> None:
    with tempfile.TemporaryDirectory() as directory:
        site = Site(scenario, Path(directory))
        try:
            follow(site)
        except CheckFailed:
            for journal in sorted(site.root.glob("*/journal")):
                print(journal, *journal.read_text().splitlines()[-20:], sep="\n", file=sys.stderr)
            raise
        finally:
            for host in HOSTS:
                site.kill(host)


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--warren", required=True, help="the binary")
    parser.add_argument("--peer-ports", required=True, help="one per host, comma-separated")


if __name__ == "__main__":
    run("runbook", body, arguments)
