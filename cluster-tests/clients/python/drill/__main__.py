"""Three nodes with a backlog go through a rolling restart and the loss of one, under load. Prints the costs as JSON."""

import argparse
import dataclasses
import json
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness import Failed

from drill.nodes import Node, rabbitmq, warren
from drill.steps import Drill, Sizes


def measure(nodes: list[Node], sizes: Sizes) -> dict[str, float]:
    drill = Drill(nodes, sizes)
    drill.begin()
    began = time.monotonic()
    backlog = drill.confirmed_bytes()
    written = sum(node.written_bytes() for node in nodes)

    restarts = []
    for node in nodes:
        drill.take_down(node)
        restarts.append(drill.bring_back(node))
        print(f"{node.name} is current after {restarts[-1]:.1f} s", file=sys.stderr)
    replacement = drill.replace(nodes[-1])
    drill.end()

    return {
        "until_current_seconds": round(sum(restarts) + replacement, 1),
        "written_bytes": sum(node.written_bytes() for node in nodes) - written,
        "peak_disk_bytes": drill.peak_disk_bytes,
        "longest_confirm_seconds": round(max(traffic.longest_wait for traffic in drill.traffic), 3),
        "replacement_seconds": round(replacement, 1),
        "traffic_bytes": drill.confirmed_bytes() - backlog,
        "seconds": round(time.monotonic() - began, 1),
    }


def main() -> None:
    parser = argparse.ArgumentParser("drill.sh", description=__doc__)
    broker = parser.add_mutually_exclusive_group(required=True)
    broker.add_argument("--warren", type=Path, help="the binary")
    broker.add_argument("--rabbitmq", type=Path, help="the prefix of an installation")
    parser.add_argument("--port", type=int, default=15801, help="the first of ten ports (default: %(default)s)")
    for field in dataclasses.fields(Sizes):
        parser.add_argument(f"--{field.name.replace('_', '-')}", type=field.type, default=field.default, help="default: %(default)s")
    options = parser.parse_args()
    sizes = Sizes(*(getattr(options, field.name) for field in dataclasses.fields(Sizes)))
    if not all(size > 0 for size in dataclasses.astuple(sizes)):
        parser.error("sizes must be positive")

    # Turn SIGTERM into an exception, because the nodes are stopped only when the stack unwinds.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("the drill was terminated"))
    start, path = (warren, options.warren) if options.warren else (rabbitmq, options.rabbitmq)
    try:
        with tempfile.TemporaryDirectory(prefix="drill-") as directory, start(path.absolute(), Path(directory), options.port) as nodes:
            print(json.dumps(measure(nodes, sizes)))
    except (Failed, OSError, subprocess.TimeoutExpired) as error:
        sys.exit(f"the drill failed: {error}")


if __name__ == "__main__":
    main()
