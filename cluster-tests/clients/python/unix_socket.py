"""Clients of AMQP 0-9-1 work over a Unix socket, on which `guest` may log in."""

import argparse
import socket
from unittest.mock import patch

from harness.api import expect
from scenario import Scenario, run


def body(s: Scenario) -> None:
    # pika knows only TCP, so it is handed the socket's address, does not check it, and sets no TCP options.
    address = [(socket.AF_UNIX, socket.SOCK_STREAM, 0, "", s.options.socket)]
    with patch("socket.getaddrinfo", return_value=address), patch("socket.socket.setsockopt"), patch("socket.inet_pton"):
        connections = [s.connect() for _ in range(2)]

    large = b"x" * (4 << 20)
    publisher, consumer = (connection.channel() for connection in connections)
    publisher.confirm_delivery()
    publisher.queue_declare("jobs", durable=True)
    publisher.basic_publish("", "jobs", large)
    s.check("a message larger than the socket's buffer arrives", consumer.basic_get("jobs", auto_ack=True)[2] == large)

    names = {connection["name"] for connection in expect(s.options.http, "GET", "connections").json()}
    s.check("each connection has its own name", len(names) == 2 and all(name.startswith("local:") for name in names), names)


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--socket", required=True)
    parser.add_argument("--http", type=int, required=True)


run("unix_socket.py", body, arguments)
