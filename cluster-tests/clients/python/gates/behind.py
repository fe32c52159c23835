"""Node 1 has a slow disk. Whatever it routes follows a binding that node 0 has just confirmed."""

import functools
import json
import socket
from collections.abc import Callable

import stomp
from harness.api import expect
from mqtt.case import Case, equal
from proton import Message

from gates.clients import take


def is_followed(case: Case, key: str, publish: Callable[[], object]) -> None:
    case.channel.queue_bind("q", "amq.topic", key)
    publish()
    equal(take(case)[0].routing_key, key)


def publish_over_http(case: Case, key: str) -> None:
    body = {"routing_key": key, "properties": {}, "payload": "m", "payload_encoding": "string"}
    expect(case.nodes[1]["http"], "POST", f"exchanges/{case.vhost}/amq.topic/publish", body)


def test_clients_of_each_protocol(case: Case) -> None:
    case.queue()
    channel = case.pika(node=1)
    is_followed(case, "amqp091", lambda: channel.basic_publish("amq.topic", "amqp091", "m"))

    sender = case.proton().create_sender("/exchanges/amq.topic/amqp10")
    is_followed(case, "amqp10", lambda: sender.send(Message(b"m", inferred=True)))

    client = case.paho()
    is_followed(case, "mqtt", lambda: client.publish("mqtt"))

    connection = stomp.Connection12([("127.0.0.1", case.nodes[1]["stomp"])], vhost=case.vhost)
    connection.connect("guest", "guest", wait=True)
    is_followed(case, "stomp", lambda: connection.send("/topic/stomp", "m"))
    connection.disconnect()

    is_followed(case, "http", lambda: publish_over_http(case, "http"))

    unconfirmed = channel.connection.channel()

    def publish_and_hang_up() -> None:
        unconfirmed.basic_publish("amq.topic", "left", "m")
        channel.connection._impl._transport._sock.shutdown(socket.SHUT_WR)

    is_followed(case, "left", publish_and_hang_up)


def test_dead_letters_and_shovels(case: Case) -> None:
    case.queue()
    # With one route that is known, a message does not look unroutable.
    case.queue("all")
    case.channel.queue_bind("all", "amq.topic", "#")

    channel = case.pika(node=1)
    channel.queue_declare("dying", durable=True, arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "amq.topic"})
    is_followed(case, "dying", lambda: case.channel.basic_publish("", "dying", "m"))

    equal(take(case, "all")[0].routing_key, "dying")

    # Each of the three nodes gets one shovel.
    uri = f"amqp:///{case.vhost}"
    for source in "abc":
        case.queue(source, messages=1)
        shovel = {"src-uri": uri, "src-queue": source, "dest-uri": uri, "dest-exchange": "amq.topic"}
        case.ctl("set_parameter", "-p", case.vhost, "shovel", source, json.dumps(shovel), node=0)
    equal({take(case, "all")[0].routing_key for _ in "abc"}, set("abc"))
    for source in "abc":
        is_followed(case, source, functools.partial(case.channel.basic_publish, "", source, "m"))
