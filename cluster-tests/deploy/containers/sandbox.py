"""Runs the unpacked image as an engine would: with its own root, processes, host name and network namespace."""

import itertools
import json
import os
import signal
import subprocess
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from commands import TIMEOUT, run, until

PACKAGING = Path(__file__).resolve().parents[3] / "node/packaging"
IMAGE = Path(os.environ["WARREN_TEST_IMAGE"])
CONFIG = json.loads((IMAGE / "inspect.json").read_text())["Docker"]["config"]
RABBITMQ = 999
HOST_NUMBERS = itertools.count(2)


@cache
def bridge() -> str:
    """The switch between the tests and all containers."""
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    for line in ["link set lo up", "link add pods type bridge", "addr add 10.40.0.1/24 dev pods", "link set pods up"]:
        run("ip", *line.split())
    return "pods"


class Site(ExitStack):
    """The files and host names of one test. It prints the containers' logs if the test fails."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.addresses: dict[str, str] = {}
        self.publish()
        self.push(self.show_logs)

    def publish(self) -> None:
        # Written in place, because the file is mounted.
        records = {"localhost": "127.0.0.1"} | self.addresses
        with os.fdopen(os.open(self.directory / "hosts", os.O_WRONLY | os.O_CREAT, 0o644), "w") as hosts:
            hosts.write("".join(f"{address} {name}\n" for name, address in records.items()).ljust(4096, "\n"))

    def show_logs(self, failure: type[BaseException] | None, *_: object) -> None:
        for log in sorted(self.directory.glob("*.log")) if failure else []:
            print(f"--- {log.name}", *log.read_text().splitlines()[-25:], sep="\n")


@dataclass
class Spec:
    """How a container is run. Mounts map a path inside to the source and whether it is read-only."""

    hostname: str
    environment: dict[str, str] = field(default_factory=dict)
    mounts: dict[str, tuple[Path, bool]] = field(default_factory=dict)
    user: int = 0
    read_only: bool = True
    # Replaces the image's entry point and command.
    command: list[str] | None = None


class Container:
    """A running container with a new address, which its host name resolves to until it ends."""

    def __init__(self, site: Site, spec: Spec) -> None:
        self.site, self.spec = site, spec
        number, switch = next(HOST_NUMBERS), bridge()
        self.address, self.log_path = f"10.40.0.{number}", site.directory / f"{number:03}-{spec.hostname}.log"
        namespace, root = f"pod{number}", site.directory / f"root{number}"
        for line in [
            f"netns add {namespace}",
            f"link add {namespace} master {switch} up type veth peer eth0 netns {namespace}",
            f"-n {namespace} addr add {self.address}/24 dev eth0",
            f"-n {namespace} link set eth0 up",
            f"-n {namespace} link set lo up",
        ]:
            run("ip", *line.split())
        self.link = namespace
        # Each has a root of its own for its mount points. A read-only one can share the image's files.
        run("cp", "-al" if spec.read_only else "-a", IMAGE / "rootfs", root)
        site.addresses[spec.hostname] = self.address
        site.publish()

        mounts = {"/etc/hosts": (site.directory / "hosts", True), "/etc/resolv.conf": (Path(os.devnull), True)} | spec.mounts
        command = ["nsenter", f"--net=/run/netns/{namespace}", "bwrap", "--cap-add", "ALL", "--bind", str(root), "/"]
        command += ["--unshare-pid", "--as-pid-1", "--unshare-uts", "--hostname", spec.hostname.split(".")[0]]
        command += ["--proc", "/proc", "--dev", "/dev", "--chdir", "/"]
        for target, (source, read_only) in sorted(mounts.items()):
            # Bubblewrap would create the parents for root alone.
            (root / target.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
            command += ["--ro-bind" if read_only else "--bind", str(source), target]
        command += ["--remount-ro", "/"] if spec.read_only else []
        reader, writer = os.pipe()
        command += ["--info-fd", str(writer), *self.as_user(spec.command or CONFIG["Entrypoint"] + CONFIG["Cmd"])]
        with self.log_path.open("w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=[writer])
        os.close(writer)
        with os.fdopen(reader) as info:
            self.pid: int = json.load(info)["child-pid"]
        site.callback(self.kill)

    def as_user(self, command: list[str]) -> list[str]:
        variables = CONFIG["Env"] + [f"{name}={value}" for name, value in self.spec.environment.items()]
        user = str(self.spec.user)
        drop = ["setpriv", "--reuid", user, "--regid", user, "--clear-groups", "--bounding-set=-all", "--inh-caps=-all"]
        return ["/usr/bin/env", "-i", *variables, *(drop if self.spec.user else []), *command]

    def log(self) -> str:
        return self.log_path.read_text()

    def start_exec(self, *command: str) -> subprocess.Popen[str]:
        enter = ["nsenter", "--target", str(self.pid), "--mount", "--net", "--pid", "--uts", "--root", "--wd"]
        return subprocess.Popen(enter + self.as_user(list(command)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def passes(self, *command: str) -> bool:
        assert self.process.poll() is None, f"{self.spec.hostname} has exited with {self.process.returncode}"
        process = self.start_exec(*command)
        process.communicate(timeout=TIMEOUT)
        return process.returncode == 0

    def exec(self, *command: str) -> str:
        process = self.start_exec(*command)
        output, _ = process.communicate(timeout=TIMEOUT)
        assert process.returncode == 0, f"{command} in {self.spec.hostname}: {output}"
        return output

    def await_healthy(self) -> None:
        until(f"the health of {self.spec.hostname}", lambda: self.passes(*CONFIG["Healthcheck"]["Test"][1:]))

    def wait(self) -> int:
        status = self.process.wait(TIMEOUT)
        if self.site.addresses.get(self.spec.hostname) == self.address:
            del self.site.addresses[self.spec.hostname]
            self.site.publish()
            run("ip", "link", "delete", self.link)
        return status

    def stop(self) -> None:
        os.kill(self.pid, signal.SIGTERM)
        assert self.wait() == 0, f"{self.spec.hostname} did not stop in order"

    def kill(self) -> None:
        if self.process.poll() is None:
            os.kill(self.pid, signal.SIGKILL)
        self.wait()
