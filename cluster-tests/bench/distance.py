#!/usr/bin/env python3
"""Runs run.sh, or another command, with a delay between Warren's nodes.

It needs a network namespace of its own, and no netem:

    unshare --map-root-user --net cluster-tests/bench/distance.py 20 cluster-tests/bench/run.sh PATH/TO/warren

Packets to MIRROR come back to LOCAL after half the round trip, so the kernel's TCP sees a real long link.
"""

import argparse
import fcntl
import os
import select
import socket
import struct
import subprocess
import sys
import threading
import time
from collections import deque

DEVICE = "distance"
LOCAL = "192.0.2.1"
MIRROR = "192.0.2.2"
# Large packets keep this program's share of the processor small.
MTU = 65000
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000


def open_device() -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    setup = f"link set lo up\naddress add {LOCAL}/30 dev {DEVICE}\nlink set {DEVICE} up mtu {MTU} txqueuelen 10000\n"
    subprocess.run(["ip", "-batch", "-"], input=setup, text=True, check=True)
    return device


def reflect(device: int, delay: float) -> None:
    mirror = socket.inet_aton(MIRROR)
    under_way: deque[tuple[float, bytes]] = deque()
    while True:
        timeout = max(0, under_way[0][0] - time.monotonic()) if under_way else None
        if select.select([device], [], [], timeout)[0] and (packet := os.read(device, MTU))[16:20] == mirror:
            under_way.append((time.monotonic() + delay, packet))

        while under_way and under_way[0][0] <= time.monotonic():
            due = memoryview(under_way.popleft()[1])
            # Swapping the two addresses changes no checksum.
            os.writev(device, [due[:12], due[16:20], due[12:16], due[20:]])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("round_trip_ms", type=float)
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    if not options.command:
        parser.error("a command is required")
    if subprocess.run(["ip", "link", "show", "up"], capture_output=True, check=True).stdout:
        parser.error("this needs a new network namespace; see --help")

    threading.Thread(target=reflect, args=(open_device(), options.round_trip_ms / 2000), daemon=True).start()
    return subprocess.call(options.command, env=os.environ | {"BENCH_PEER_IP": LOCAL, "BENCH_PEER_HOST": MIRROR})


if __name__ == "__main__":
    sys.exit(main())
