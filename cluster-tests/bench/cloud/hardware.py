"""Network disks and links between zones, for nodes on one machine. disk.c and link.c are the models."""

import fcntl
import math
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple


class Speed(NamedTuple):
    latency_ms: float
    iops: float
    megabytes_per_second: float


UNLIMITED = Speed(0, math.inf, math.inf)
STANDARD = Speed(1.5, 3000, 125)
SMALL = Speed(4, 500, 100)
ROUND_TRIP_MS = 1
DISK_MEBIBYTES = 4096
# At most 16 MiB are under way to a disk.
BLOCK_QUEUE = {"max_sectors_kb": 256, "nr_requests": 64, "read_ahead_kb": 128}
LOOP_CTL_ADD = 0x4C80
LOOP_CTL_REMOVE = 0x4C81


def run(*words: object) -> str:
    return subprocess.run([str(word) for word in words], check=True, stdout=subprocess.PIPE, text=True).stdout


class Model:
    """A running C program of this directory."""

    def __init__(self, name: str, *arguments: object) -> None:
        with tempfile.TemporaryDirectory() as build:
            program = f"{build}/{name}"
            run("cc", "-std=gnu23", "-O1", "-Wall", "-Wextra", "-o", program, Path(__file__).with_name(f"{name}.c"), "-lm")
            # Hardware does not wait for a processor. It must also outlast Ctrl-C, until its file system is unmounted.
            command = ["nice", "-n", "-10", program, *map(str, arguments)]
            self.process = subprocess.Popen(command, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
            self.receive()

    def send(self, *words: object) -> None:
        print(*words, file=self.process.stdin, flush=True)

    def receive(self) -> str:
        assert self.process.stdout
        if line := self.process.stdout.readline():
            return line
        raise RuntimeError(f"a model has ended with status {self.process.wait()}")

    def call(self, *words: object) -> str:
        self.send(*words)
        return self.receive()

    def close(self) -> None:
        self.process.communicate()


@contextmanager
def loop_device() -> Iterator[str]:
    """A new loop device's name. Settings of its queue would outlast the run on one of the host's own."""
    with Path("/dev/loop-control").open() as control:
        number = fcntl.ioctl(control, LOOP_CTL_ADD, -1)
        try:
            yield f"loop{number}"
        finally:
            # It is busy until the lazy unmount is complete.
            for _ in range(50):
                with suppress(OSError):
                    fcntl.ioctl(control, LOOP_CTL_REMOVE, number)
                    break
                time.sleep(0.1)
            else:
                print(f"failed to remove /dev/loop{number}", file=sys.stderr)


class Disk:
    """ext4 on a loop device, whose backing file is the model."""

    def __init__(self, directory: Path, file: Path, loop: str) -> None:
        directory.mkdir(parents=True)
        file.touch()
        self.directory = directory
        self.file = file
        self.loop = loop
        self.is_formatted = False
        self.is_mounted = False
        self.model = Model("disk", file, DISK_MEBIBYTES)

    def set_speed(self, speed: Speed) -> None:
        self.model.call("speed", *speed)

    def stall(self, seconds: float) -> None:
        self.model.call("stall", seconds)

    def has_unflushed_writes(self) -> bool:
        return int(self.model.call("count").split()[0]) > 0

    def trim(self) -> None:
        """Frees the memory of deleted files."""
        run("sync", "--file-system", self.directory)
        run("fstrim", self.directory)

    def turn_off(self) -> None:
        """Fails all requests. A killed process that waits for the disk ends only then."""
        self.model.call("off")

    def mount(self) -> None:
        """Turns the disk on, with an empty page cache."""
        if self.is_mounted:
            run("umount", self.directory)
            self.is_mounted = False
        self.model.call("on")

        device = f"/dev/{self.loop}"
        run("losetup", "--direct-io=on", "--sector-size=4096", device, self.file)
        try:
            for key, value in BLOCK_QUEUE.items():
                Path("/sys/block", self.loop, "queue", key).write_text(str(value))
            if not self.is_formatted:
                run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", device)
                self.is_formatted = True
            run("mount", device, self.directory)
            self.is_mounted = True
        finally:
            # This takes effect with the unmount, so even a killed run leaves no device attached.
            run("losetup", "--detach", device)

    def close(self) -> None:
        self.turn_off()
        if self.is_mounted:
            run("umount", "--lazy", self.directory)
        run("umount", "--lazy", self.file)
        self.model.close()


def cut_power(disks: list[Disk], lost_share: float, rng: random.Random) -> int:
    """Stops all disks at once. Returns how many sectors they have lost in all cuts so far."""
    for disk in disks:
        disk.model.send("cut", lost_share, rng.getrandbits(31))
    return sum(int(disk.model.receive().split()[1]) for disk in disks)


def route_through_link(ports: list[int]) -> None:
    """Sends the TCP packets from and to these ports of 127.0.0.1 through the device `zones`."""
    settings = {"zones/route_localnet": 1, "zones/accept_local": 1, "zones/rp_filter": 0, "all/rp_filter": 0}
    for key, value in settings.items():
        Path("/proc/sys/net/ipv4/conf", key).write_text(str(value))

    commands = [
        "link set lo up",
        "link set zones up mtu 9001 txqueuelen 10000",
        "route add 127.0.0.1 dev zones src 127.0.0.1 table 7",
        # The rule for local addresses moves behind those for the ports.
        "rule add pref 2 table local",
        "rule del pref 0",
        *(f"rule add pref 1 iif lo ipproto tcp {end} {port} table 7" for port in ports for end in ("sport", "dport")),
    ]
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


@contextmanager
def cloud(directories: list[Path], peer_ports: list[int]) -> Iterator[list[Disk]]:
    """Mounts a disk of unlimited speed on each directory, and delays the connections to the ports."""
    if run("ip", "link", "show", "up"):
        sys.exit("this needs new network and mount namespaces: start it with run.sh")
    # `timeout` must not leave nodes and devices behind.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))

    with tempfile.TemporaryDirectory() as files, ExitStack() as stack:
        stack.callback(Model("link", "zones", ROUND_TRIP_MS / 2).close)
        route_through_link(peer_ports)

        # Each model copies the mount namespace, so all start before the first mount, which a copy would keep alive.
        disks = []
        for directory in directories:
            loop = stack.enter_context(loop_device())
            disks.append(Disk(directory, Path(files, loop), loop))
            stack.callback(disks[-1].close)
        for disk in disks:
            disk.mount()
        yield disks
