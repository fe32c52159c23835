"""Runs the nodes that run.sh measures. It prints their process ids once they serve clients, and kills them when its input ends."""

import argparse
import os
import signal
import subprocess
import sys
from pathlib import Path

from harness import HOST, Failed
from harness.nodes import SECRET, Node, node_list, running

START_SECONDS = 60
# The distances of a node's other listeners from its AMQP port. case.sh and rabbitmq.sh use the same ones.
LISTENERS = {"listeners.ssl.1": 20, "stream.listeners.tcp.1": 70, "stomp.listeners.tcp.1": -3200, "mqtt.listeners.tcp.1": -3000}
HTTP_OFFSET = 4
PEER_OFFSET = 10
METRICS_OFFSET = 40


def make_certificate(directory: Path) -> list[str]:
    """Creates a self-signed certificate, and returns the settings that refer to it."""
    options = (
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem "
        f"-subj /CN=bench -addext subjectAltName=IP:{HOST} -addext basicConstraints=CA:FALSE"
    )
    subprocess.run(["openssl", *options.split()], cwd=directory, check=True, capture_output=True)
    return [f"ssl_options.certfile = {directory}/cert.pem", f"ssl_options.keyfile = {directory}/key.pem"]


def prepare(binary: str, directory: Path, ports: list[int]) -> list[Node]:
    host = os.environ.get("BENCH_PEER_HOST") or "localhost"
    data = directory / "data"
    nodes = [
        Node(binary, f"b{n}@{host}", directory / f"b{n}", amqp=port, http=port + HTTP_OFFSET, peer=port + PEER_OFFSET, data=data)
        for n, port in enumerate(ports, 1)
    ]

    # The commands of case.sh read the cluster secret from this file.
    cookie = data / ".erlang.cookie"
    cookie.touch(0o600)
    cookie.write_text(SECRET)

    tls = make_certificate(directory)
    for node in nodes:
        # Whoever measures may tune the allocator or the log with variables.
        node.environment = os.environ | node.environment
        node.configure(
            *(f"{key} = {HOST}:{node.amqp + offset}" for key, offset in LISTENERS.items()),
            f"prometheus.tcp.ip = {HOST}",
            f"prometheus.tcp.port = {node.amqp + METRICS_OFFSET}",
            *tls,
            f"peer.ip = {os.environ.get('BENCH_PEER_IP') or HOST}",
            os.environ.get("BENCH_CONFIG", ""),
            *node_list(nodes),
        )
    return nodes


def exit_once(*_: object) -> None:
    """Unwinds, which kills the nodes. A second signal must not interrupt that."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    sys.exit()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="warren")
    parser.add_argument("directory", type=Path, help="for the nodes' files")
    parser.add_argument("ports", type=int, nargs="+", help="the AMQP port of each node")
    options = parser.parse_args()
    # A node runs in its own directory. A name without a slash is looked up in PATH.
    binary = os.path.abspath(options.binary) if "/" in options.binary else options.binary

    signal.signal(signal.SIGTERM, exit_once)
    nodes = prepare(binary, options.directory.absolute(), options.ports)
    try:
        with running(nodes, START_SECONDS):
            print(",".join(str(node.pid()) for node in nodes), flush=True)
            sys.stdin.read()
    except (Failed, OSError) as error:
        sys.exit(f"the nodes did not start: {error}")


if __name__ == "__main__":
    main()
