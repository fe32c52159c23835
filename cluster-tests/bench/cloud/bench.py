"""Measures three nodes that have a modelled network disk each, and 1 ms between them.

It reads BENCH_SECONDS, BENCH_ROUNDS, BENCH_SCALE and BENCH_RESULTS, and leaves its results as bench/run.sh does.
"""

import argparse
import json
import math
import multiprocessing
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import brokers
import declarations
import pika
from hardware import SMALL, STANDARD, UNLIMITED, Disk, Speed
from harness import Failed

SECONDS = float(os.environ.get("BENCH_SECONDS", "10"))
ROUNDS = int(os.environ.get("BENCH_ROUNDS", "3"))
SCALE_PERCENT = float(os.environ.get("BENCH_SCALE", "100"))
SERVICE_QUEUES = math.ceil(SCALE_PERCENT)
# A fault begins after the warm-up, so that its first effect is measured.
WARMUP_SECONDS = 1
FAULT_AFTER_SECONDS = 2
# How much longer than its duration a load may take.
GRACE_SECONDS = 120
SUMMARY = Path(__file__).resolve().parents[1] / "figures/summary.py"


@dataclass(frozen=True)
class Case:
    """A load of `warren perf`. Node 0 leads the first queue."""

    options: str
    speed: Speed = STANDARD
    client_nodes: tuple[int, ...] = (0,)
    queues: int = 1
    seconds: float = SECONDS
    fault: Callable[[list[Disk]], None] | None = None


def bad_disk(seconds: float, fault: Callable[[list[Disk]], None]) -> Case:
    return Case("--size 1024 --ack-every 1 --rate 200", client_nodes=(1,), seconds=seconds, fault=fault)


LARGE = "--size 102400 --window 100 --prefetch 100 --ack-every 10"
SERVICES = f"--size 1024 --headers --window 1 --prefetch 10 --ack-every 1 --producers {2 * SERVICE_QUEUES} --consumers {SERVICE_QUEUES}"
CASES = {
    "cloud-lone": Case("--size 1024 --window 1 --ack-every 1"),
    "cloud-services": Case(SERVICES, client_nodes=brokers.NODES, queues=SERVICE_QUEUES),
    "cloud-batched": Case("--size 1024"),
    "cloud-large": Case(LARGE),
    "cloud-large-small": Case(LARGE, SMALL),
    "cloud-leader-stalls": bad_disk(11, lambda disks: disks[0].stall(8)),
    "cloud-leader-slow": bad_disk(8, lambda disks: disks[0].set_speed(STANDARD._replace(latency_ms=75))),
    "cloud-own-node-slow": bad_disk(8, lambda disks: disks[1].set_speed(STANDARD._replace(latency_ms=300))),
}
# These run only when they are named, since a round takes most of a minute.
DECLARATION_CASES = {
    "cloud-meta-follower": declarations.Role.FOLLOWER,
    "cloud-meta-leader": declarations.Role.LEADER,
}


def load(binary: Path, case: Case, prefix: str, disks: list[Disk]) -> str:
    """Returns the result of `warren perf`."""
    uris = ",".join(brokers.uri(node) for node in case.client_nodes)
    arguments = (
        f"perf amqp091 --json --quiet --keep --uri {uris} --queue {prefix}-%d --queues {case.queues} "
        f"--warmup {WARMUP_SECONDS} --duration {case.seconds} {case.options}"
    )
    with subprocess.Popen([binary.resolve(), *arguments.split()], stdout=subprocess.PIPE, text=True) as perf:
        try:
            if case.fault:
                time.sleep(FAULT_AFTER_SECONDS)
                case.fault(disks)
            result, _ = perf.communicate(timeout=case.seconds + GRACE_SECONDS)
        finally:
            perf.kill()
    if perf.returncode:
        raise subprocess.CalledProcessError(perf.returncode, "warren perf")
    return result


def run_round(binary: Path, case: Case, prefix: str, disks: list[Disk]) -> str:
    """Each round has new queues, since a bad disk may have moved the leader of the last."""
    queues = [f"{prefix}-{number + 1}" for number in range(case.queues)]
    brokers.declare(queues)
    # A declaration returns before the last replica has started.
    time.sleep(1)

    for disk in disks:
        disk.set_speed(case.speed)
    try:
        return load(binary, case, prefix, disks)
    finally:
        for disk in disks:
            disk.set_speed(UNLIMITED)
        brokers.delete(0, queues)
        for disk in disks:
            disk.trim()


def measure(binary: Path, directory: Path, cluster: brokers.Cluster) -> bool:
    """Runs the case that the directory is named after, and prints its medians. Returns whether it has a result."""
    name = directory.name
    try:
        for number in range(1, ROUNDS + 1):
            prefix = f"{name}-{number}"
            if name in DECLARATION_CASES:
                result = json.dumps(declarations.run_round(cluster, DECLARATION_CASES[name], prefix, SCALE_PERCENT / 100))
            else:
                result = run_round(binary, CASES[name], prefix, cluster.disks)
            (directory / f"{number}.jsonl").write_text(result)
        (directory / "finished").touch()
    except (Failed, subprocess.SubprocessError, pika.exceptions.AMQPError, multiprocessing.TimeoutError) as error:
        (directory / "stderr").write_text(repr(error))
    return subprocess.run([sys.executable, "-B", SUMMARY, directory], check=False).returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="warren, which also makes the load")
    parser.add_argument("broker", choices=["warren3", "rabbit3"])
    listing = f"by default {', '.join(CASES)}; on request {', '.join(DECLARATION_CASES)}"
    parser.add_argument("cases", nargs="*", default=list(CASES), help=listing)
    options = parser.parse_args()
    if unknown := set(options.cases) - set(CASES) - set(DECLARATION_CASES):
        parser.error(f"there is no case {', '.join(unknown)}")

    with ExitStack() as stack:
        # Made first, so that figures.sh repeats the cases of a broker that does not start.
        results = os.environ.get("BENCH_RESULTS") or stack.enter_context(tempfile.TemporaryDirectory())
        directories = [Path(results, options.broker, name) for name in options.cases]
        for directory in directories:
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir(parents=True)
            (directory / "stderr").touch()

        cluster: brokers.Cluster
        if options.broker == "warren3":
            cluster = stack.enter_context(brokers.warren(options.binary))
        else:
            cluster = stack.enter_context(brokers.rabbitmq())
        print(f"{'broker':<10} {'case':<20} {'consumed/s':>10} {'confirm/s':>10} {'p50 ms':>9} {'p99 ms':>9}", flush=True)
        failed = [directory for directory in directories if not measure(options.binary, directory, cluster)]
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
