"""What an operator can find out before and after an everyday incident."""

import json
import signal
import socket
from collections import Counter
from typing import Any

import pika
import pytest
from harness.api import send
from harness.wait import TIMEOUT, until
from pika.adapters.blocking_connection import BlockingChannel
from scenario import HOST

from audit.nodes import Broker


def open_channel(node: Broker, vhost: str = "/") -> BlockingChannel:
    parameters = pika.ConnectionParameters(HOST, node.amqp, vhost, client_properties={"connection_name": "billing"})
    channel = pika.BlockingConnection(parameters).channel()
    channel.confirm_delivery()
    return channel


def declare(channel: BlockingChannel, queue: str, messages: int, arguments: dict[str, Any] | None = None) -> None:
    channel.queue_declare(queue, durable=True, arguments=arguments)
    for _ in range(messages):
        channel.basic_publish("", queue, b"invoice", pika.BasicProperties(delivery_mode=2))


def drops(node: Broker) -> Counter[str]:
    counts: Counter[str] = Counter()
    for entry in node.history(category="drop", search="maxlen"):
        counts[entry["name"]] += entry["details"]["messages"]
    return counts


def scrape(port: int, path: str) -> str:
    return send(port, "GET", f"/metrics/{path}", login="").text


@pytest.fixture
def metrics_port(node: Broker, pytestconfig: pytest.Config) -> int:
    """Boots the node."""
    port = pytestconfig.option.port + 9
    node.configure(f"prometheus.tcp.ip = {HOST}", f"prometheus.tcp.port = {port}")
    node.set_plugins("management", "prometheus")
    node.boot()
    return port


def test_a_policy_drops_what_its_preview_says_and_the_record_outlasts_restarts(node: Broker, metrics_port: int) -> None:
    channel = open_channel(node)
    declare(channel, "in.classic", 5)
    declare(channel, "in.quorum", 7, {"x-queue-type": "quorum"})
    declare(channel, "in.strict", 1, {"x-max-length": 1})
    declare(channel, "out", 0)
    node.ctl("set_policy", "cap", "^out", '{"max-length": 9}')
    node.ctl("set_policy", "retries", "quorum", '{"delivery-limit": 3}')

    command = ["set_policy", "cap", "^in", '{"max-length": 2}', "--priority", "1"]
    before = node.history(category="admin")
    preview = json.loads(node.ctl(*command, "--force", "--preview", "--formatter", "json").stdout)
    assert [(row["name"], row["loses_policy"] or None, row["dropped"], row["changes"]) for row in preview] == [
        ("in.quorum", "retries", 5, ["delivery-limit: 3 -> unset", "max-length: unset -> 2"]),
        ("in.classic", None, 3, ["max-length: unset -> 2"]),
        ("out", "cap", 0, ["max-length: 9 -> unset"]),
    ]
    assert node.history(category="admin") == before

    node.ctl(*command, "--force")
    until(lambda: drops(node) == {"in.quorum": 5, "in.classic": 3})
    assert 'rabbitmq_queue_messages_dropped_total{vhost="/",queue="in.quorum",reason="maxlen"} 5' in scrape(metrics_port, "per-object")

    # A stop records the summaries that are not due yet, also those of a deleted queue.
    declare(channel, "in.classic", 1)
    declare(channel, "in.deleted", 4)
    channel.queue_delete("in.deleted")
    channel.connection.close()
    for ending in (signal.SIGTERM, signal.SIGKILL):
        node.stop(ending)
        node.boot()
        assert drops(node) == {"in.quorum": 5, "in.classic": 4, "in.deleted": 2}
    assert [entry["details"].get("after_crash") for entry in node.history(event="node.started")] == [True, None, None]

    samples = node.api("GET", "queues/%2F/in.classic", lengths_age=600, lengths_incr=5)["messages_details"]["samples"]
    assert {point["sample"] for point in samples} == {2}


def test_deletions_alarms_and_errors_have_their_details(node: Broker) -> None:
    node.boot("log.console.level = warning")
    channel = open_channel(node)
    declare(channel, "invoices", 3)
    node.api("POST", "queues/%2F/invoices/jobs", {"action": "delete", "count": 1})
    until(lambda: node.history(category="deletion"))
    channel.queue_delete("invoices")
    declare(channel, "last", 4)
    declare(channel, "unused.classic", 1)
    declare(channel, "unused.quorum", 2, {"x-queue-type": "quorum"})

    socket.create_connection((HOST, node.amqp)).close()
    for _ in range(30):
        with pytest.raises(pika.exceptions.ChannelClosedByBroker):
            channel.connection.channel().queue_declare("invoices", passive=True)
    channel.connection.close()

    node.ctl("set_policy", "tidy", "^unused", '{"expires": 1}', "--force")
    until(lambda: len(node.history(category="routine")) == 2)
    expired = {entry["name"]: entry["details"].get("messages") for entry in node.history(category="routine")}
    assert expired == {"unused.classic": 1, "unused.quorum": 2}

    node.api("DELETE", "vhosts/%2F")
    details = [entry["details"] for entry in node.history(category="deletion")]
    assert [(one["messages"], one["peer_host"], one.get("connection_name")) for one in details] == [
        (4, HOST, None),
        (2, HOST, "billing"),
        (1, HOST, None),
    ]

    node.ctl("set_vm_memory_high_watermark", "absolute", "1000")
    until(lambda: node.history(event="alarm.set"))
    alarm = node.history(event="alarm.set")[0]["details"]
    assert alarm["used_bytes"] > alarm["limit_bytes"] == 1000

    # The probe has left no line, and each error is either logged or counted.
    node.stop(signal.SIGTERM)
    lines = node.console().splitlines()
    logged = [line for line in lines if " peer=" in line]
    assert all("[error] channel closed" in line and "user=guest vhost=/ name=billing" in line for line in logged)
    suppressed = sum(int(line.split("count=")[1].split()[0]) for line in lines if "suppressed similar lines" in line)
    assert 0 < suppressed == 30 - len(logged)


def send_and_await_close(port: int, request: bytes) -> None:
    with socket.create_connection((HOST, port), TIMEOUT) as client:
        client.sendall(request)
        while client.recv(4096):
            pass


def test_refused_connections_are_errors_that_name_their_client(node: Broker, pytestconfig: pytest.Config) -> None:
    mqtt = pytestconfig.option.port + 8
    stomp = pytestconfig.option.port + 9
    node.configure("log.console.level = error", f"mqtt.listeners.tcp.1 = {HOST}:{mqtt}", f"stomp.listeners.tcp.1 = {HOST}:{stomp}")
    node.set_plugins("management", "mqtt", "stomp")
    node.boot()
    node.ctl("await_startup")

    with pytest.raises(pika.exceptions.ProbableAccessDeniedError):
        open_channel(node, "absent")
    until(lambda: 'user=guest name=billing error="NOT_ALLOWED - vhost absent' in node.console())

    send_and_await_close(stomp, b"CONNECT\nhost:absent\nlogin:guest\npasscode:guest\n\n\0")
    until(lambda: "user=guest reason=\"Virtual host 'absent'" in node.console())

    # This is a CONNECT of MQTT 3.1.1 with a client ID, a user and a password.
    send_and_await_close(mqtt, b"\x10\x1a\0\4MQTT\4\xc2\0\0\0\5meter\0\3ada\0\2no")
    until(lambda: "user=ada client_id=meter" in node.console())
    send_and_await_close(mqtt, b"GET / HTTP/1.0\r\n\r\n")
    until(lambda: "the client does not speak MQTT" in node.console())


def test_only_endless_retries_are_a_loop(node: Broker, metrics_port: int) -> None:
    channel = open_channel(node)
    for queue, rounds in [("patient", 10), ("endless", 40)]:
        declare(channel, queue, 1, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue})
        deliveries = channel.consume(queue)
        for _ in range(rounds):
            channel.basic_reject(next(deliveries)[0].delivery_tag, requeue=False)
        channel.cancel()

    assert [finding["name"] for finding in node.api("GET", "attention") if finding["problem"] == "retry_loop"] == ["endless"]
    assert 'warren_attention_findings{problem="retry_loop"} 1' in scrape(metrics_port, "health")
