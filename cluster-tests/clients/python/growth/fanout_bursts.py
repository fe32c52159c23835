"""A burst to many queues reaches each of them whole, once and in order, whatever follows it."""

import argparse
import json
import os
import signal
import socket

import scenario
from freezing import freeze
from harness.wait import eventually
from mqtt import raw as mqtt
from pika import spec
from scenario import Scenario

from growth.amqp import Amqp, message, method, send_in_background
from growth.node import Node
from growth.rows import connect_mqtt, until

# The caller's policy gives the first queues one copy.
SINGLE = [f"single{n}" for n in range(40)]
CLASSIC = [f"classic{n}" for n in range(30)]
QUORUM = [f"quorum{n}" for n in range(30)]
NAMES = SINGLE + CLASSIC + QUORUM
MESSAGES = 1500
BODIES = [b"%d" % n for n in range(MESSAGES)]
BURST = b"".join(message("amq.fanout", "", body) for body in BODIES)


def declare(client: Amqp, names: list[str], kind: str) -> None:
    client.all(spec.Queue.Declare(queue=name, durable=True, arguments={"x-queue-type": kind}) for name in names)
    client.all(spec.Queue.Bind(queue=name, exchange="amq.fanout") for name in names)


def take(run: Scenario, queue: str, count: int) -> list[bytes]:
    with run.connect() as connection:
        _, got = scenario.consume_within(connection.channel(), queue, count, 120, auto_ack=True)
    return [body for *_, body in got]


def check_arrival(run: Scenario, client: Amqp, what: str, names: list[str]) -> None:
    eventually(lambda: all(client.ready(name) >= MESSAGES for name in names), 120, every=0.2)
    run.equal(f"{what}: the lengths of the queues", {client.ready(name) for name in names}, {MESSAGES})
    run.check(f"{what}: the order", all(take(run, name, MESSAGES) == BODIES for name in (names[0], names[-1])))
    client.all(spec.Queue.Purge(queue=name) for name in names)


def unconfirmed(node: Node) -> Amqp:
    client = Amqp(node, 1)
    client.call(spec.Channel.Close(200, "", 0, 0))
    client.call(spec.Channel.Open())
    return client


def publish_and_hang_up(client: Amqp) -> None:
    client.socket.sendall(BURST)
    client.socket.shutdown(socket.SHUT_WR)


def check_what_follows(run: Scenario, node: Node, client: Amqp) -> None:
    last = NAMES[-1]
    mixed = (message("amq.fanout", "", body) if n % 3 else message("", last, body) for n, body in enumerate(BODIES))
    client.publish(b"".join(mixed), MESSAGES)
    run.check("a message for one queue keeps its place in a burst", take(run, last, MESSAGES) == BODIES)
    client.all(spec.Queue.Purge(queue=name) for name in NAMES)

    publisher = unconfirmed(node)
    send_in_background(publisher.socket, BURST + b"".join(method(spec.Queue.Purge(queue=name)) for name in reversed(NAMES)))
    run.equal("a purge follows the burst", {publisher.reply().message_count for _ in NAMES}, {MESSAGES})


def check_deletion(run: Scenario, node: Node, client: Amqp) -> None:
    doomed = [f"{kind}-doomed{n}" for n in range(8) for kind in ("single", "classic")]
    declare(client, doomed, "classic")
    publisher = Amqp(node, 1)
    send_in_background(publisher.socket, BURST)
    client.delete(doomed)
    publisher.publish(b"", MESSAGES)
    check_arrival(run, client, "while other queues are deleted", NAMES)


def check_lost_majority(run: Scenario, node: Node, client: Amqp) -> None:
    publisher = unconfirmed(node)
    peers = json.loads(run.options.peers)
    try:
        for pid in peers:
            freeze(pid)
        publish_and_hang_up(publisher)
        check_arrival(run, client, "while other queues have no majority", SINGLE)
    finally:
        for pid in peers:
            os.kill(pid, signal.SIGCONT)
    check_arrival(run, client, "once the majority is back", CLASSIC + QUORUM)


def main(run: Scenario) -> None:
    node = Node(json.loads(run.options.node))
    client = Amqp(node)
    declare(client, SINGLE + CLASSIC, "classic")
    declare(client, QUORUM, "quorum")
    client.call(spec.Exchange.Bind(destination="amq.fanout", source="amq.topic", routing_key="t"))
    check_what_follows(run, node, client)
    publish_and_hang_up(unconfirmed(node))
    check_arrival(run, client, "after a hang-up", NAMES)

    connect_mqtt(node, "device").send(b"".join(mqtt.packet(0x30, mqtt.text("t") + b"\0" + body) for body in BODIES))
    connect_mqtt(node, "device")
    check_arrival(run, client, "after a takeover", NAMES)
    check_deletion(run, node, client)
    check_lost_majority(run, node, client)
    until(lambda: node.memory()["budget"]["publishes"]["used"] == 0)


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--node", required=True, help="the first node's process id and ports, as JSON")
    parser.add_argument("--peers", required=True, help="the process ids of the other nodes, as JSON")


if __name__ == "__main__":
    scenario.run("fanout_bursts", main, arguments)
