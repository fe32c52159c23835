"""Measures the resident memory of idle AMQP 0-9-1 connections with two channels, in a fresh broker on this machine."""

import argparse
import resource
import socket
import time
from pathlib import Path

import scenario
import wire

SETTLE_SECONDS = 3


def resident(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()


def main(run: scenario.Scenario) -> None:
    before, clients = resident(run.options.pid), []
    for _ in range(run.options.connections):
        client = wire.Wire(run.ports[0])
        client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.handshake()
        client.open_channel(1)
        client.open_channel(2)
        clients.append(client)
    time.sleep(SETTLE_SECONDS)
    run.facts["bytes_each"] = (resident(run.options.pid) - before) // len(clients)
    # The result is wrong if the broker has dropped any.
    for client in clients:
        client.open_channel(3)


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--pid", type=int, required=True)
    parser.add_argument("--connections", type=int, default=5000)


if __name__ == "__main__":
    scenario.run("idle_connections", main, arguments)
