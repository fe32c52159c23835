"""Times the confirms of a quiet virtual host while another one floods a running broker.

Prints one JSON object per measurement. With --second-cluster, each flood is repeated while the quiet client uses three
new Warren nodes on this machine. That shows what sharing the cores and the disk costs by itself.
"""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from urllib.parse import urlsplit

import pika
from bench_http import call, report

QUIET_VHOST = "bench-quiet"
PAUSE_SECONDS = 0.02
# The time in which a flood builds up, after its queues exist.
LEAD_SECONDS = 2
FLOODS = {
    "small": "--size 100 --producers 4",
    "queues": "--size 1000 --producers 20 --consumers 20 --queues 100",
    "large": "--size 500000 --producers 8 --window 50",
}
SECOND_AMQP_PORTS = [15781, 15782, 15783]
SECOND_PEER_PORTS = [15791, 15792, 15793]


def median_wait(quiet: pika.ConnectionParameters, seconds: float) -> float:
    """The milliseconds for which a lone publish to a quorum queue waits for its confirm."""
    waits = []
    with pika.BlockingConnection(quiet) as connection:
        channel = connection.channel()
        channel.queue_declare("quiet", durable=True, arguments={"x-queue-type": "quorum"})
        channel.confirm_delivery()
        end = time.perf_counter() + seconds
        while (start := time.perf_counter()) < end:
            channel.basic_publish("", "quiet", bytes(100))
            waits.append(time.perf_counter() - start)
            time.sleep(PAUSE_SECONDS)
    return round(statistics.median(waits) * 1000, 2)


def beside_flood(name: str, perf: list[str], quiet: pika.ConnectionParameters, seconds: float) -> None:
    # Declaring takes long, and differently long, so a first run of one message leaves the queues behind.
    subprocess.run([*perf, "--keep", "--messages", "1"], check=True, stdout=subprocess.DEVNULL)
    timing = ["--warmup", str(LEAD_SECONDS), "--duration", str(seconds + 1)]
    with subprocess.Popen([*perf, "--keep", *timing], stdout=subprocess.PIPE) as flood:
        time.sleep(LEAD_SECONDS)
        wait = median_wait(quiet, seconds)
        output = flood.communicate()[0]
    if flood.returncode:
        raise SystemExit(f"the flood `{name}` failed")
    report(name, wait_ms=wait, flood_per_second=json.loads(output)["confirmed_per_second"])

    # Without --keep the queues go, and with them what the consumers have left.
    subprocess.run([*perf, "--messages", "1"], check=True, stdout=subprocess.DEVNULL)


@contextmanager
def second_cluster(warren: str) -> Iterator[pika.ConnectionParameters]:
    ports = {"WARREN_RUN_AMQP_PORTS": SECOND_AMQP_PORTS, "WARREN_RUN_PEER_PORTS": SECOND_PEER_PORTS}
    environment = os.environ | {name: " ".join(map(str, numbers)) for name, numbers in ports.items()}
    with (
        tempfile.TemporaryDirectory() as directory,
        subprocess.Popen([warren, "local-cluster", "--dir", directory], env=environment, stdout=subprocess.DEVNULL) as nodes,
    ):
        try:
            # A node opens its AMQP port once it is ready.
            addresses = [pika.ConnectionParameters("127.0.0.1", port, connection_attempts=300, retry_delay=0.1) for port in SECOND_AMQP_PORTS]
            for address in addresses:
                pika.BlockingConnection(address).close()
            yield addresses[0]
        finally:
            nodes.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("warren", help="the binary, whose `perf` makes the floods")
    parser.add_argument("uri", help="the AMQP URI of the node that all clients use")
    parser.add_argument("http", help="the URL of its HTTP API, without /api")
    parser.add_argument("--seconds", type=float, default=5, help="the length of each measurement")
    parser.add_argument("--second-cluster", action="store_true")
    options = parser.parse_args()

    node = urlsplit(options.uri)
    quiet = pika.ConnectionParameters(node.hostname, node.port, QUIET_VHOST)
    with ExitStack() as stack:
        call("PUT", f"{options.http}/api/vhosts/{QUIET_VHOST}", {})
        stack.callback(call, "DELETE", f"{options.http}/api/vhosts/{QUIET_VHOST}")
        call("PUT", f"{options.http}/api/permissions/{QUIET_VHOST}/guest", dict.fromkeys(("configure", "write", "read"), ".*"))
        apart = stack.enter_context(second_cluster(options.warren)) if options.second_cluster else None

        report("alone", wait_ms=median_wait(quiet, options.seconds))
        for name, load in FLOODS.items():
            perf = [options.warren, "perf", "amqp091", "--json", "--quiet", "--uri", options.uri, *load.split()]
            beside_flood(name, perf, quiet, options.seconds)
            if apart:
                beside_flood(f"{name}_apart", perf, apart, options.seconds)


if __name__ == "__main__":
    main()
