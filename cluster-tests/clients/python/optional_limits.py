"""The limits and checks of `optional_limits.conf`, which apply only when they are set."""

import argparse
import socket

from harness.api import expect, send
from mqtt.raw import Raw as Mqtt
from mqtt.raw import packet, text
from scenario import HOST, Scenario, run
from stomp_cases.raw import Raw as Stomp

QUOTA_EXCEEDED = 0x97
UPGRADE = {"connection": "upgrade", "upgrade": "websocket", "sec-websocket-version": "13", "sec-websocket-key": "A" * 22 + "=="}


def definitions(s: Scenario) -> None:
    http = s.options.http
    small = {"pattern": "^a", "definition": {"max-length": 5}, "priority": 0}
    large = {**small, "definition": {"max-length": 5, "message-ttl": 100_000}}
    for kind in ["policies", "operator-policies"]:
        expect(http, "PUT", f"{kind}/%2F/short", small)
        s.check(f"{kind}: name", "max_name_length" in expect(http, "PUT", f"{kind}/%2F/longer", small, 400).text)
        s.check(f"{kind}: size", "max_definition_size" in expect(http, "PUT", f"{kind}/%2F/short", large, 400).text)
    expect(http, "PUT", "global-parameters/short", {"value": 1})
    expect(http, "PUT", "global-parameters/longer", {"value": 1}, 400)

    for document in [
        {"policies": [{"vhost": "/", "name": "longer", **small}]},
        {"parameters": [{"vhost": "/", "component": "operator_policy", "name": "short", "value": large}]},
        {"global_parameters": [{"name": "longer", "value": 1}]},
    ]:
        s.check("an import is limited too", "exceeds" in expect(http, "POST", "definitions", document, 400).text)


def polling(s: Scenario) -> None:
    http = s.options.http
    channel = s.connect().channel()
    channel.confirm_delivery()
    channel.queue_declare("jobs", durable=True)
    for _ in range(6):
        channel.basic_publish("", "jobs", b"x" * 40)

    get = {"ackmode": "ack_requeue_false", "encoding": "auto"}
    expect(http, "POST", "queues/%2F/jobs/get", {"count": 6, **get}, 400)
    s.equal("the payloads end a get", len(expect(http, "POST", "queues/%2F/jobs/get", {"count": 5, **get}).json()), 3)
    s.check("OPTIONS hides Allow", "allow" not in expect(http, "OPTIONS", "overview").headers)
    s.check("405 has Allow", "allow" in expect(http, "DELETE", "overview", None, 405).headers)


def mqtt(s: Scenario) -> None:
    def connect(**values: object) -> tuple[Mqtt, int]:
        client = Mqtt(s.options.mqtt, 5)
        client.send(client.connect_packet("", "guest", **values))
        return client, client.connack()

    s.equal("properties of a CONNECT", connect(UserProperty=[("k", "v")] * 3)[1], QUOTA_EXCEEDED)
    client, _ = connect(UserProperty=[("k", "v")] * 2)
    s.equal("filters within the limit", client.subscribe("a", "b", options=0), [0, 0])
    client.send(packet(0x82, b"\0\1\0" + (text("a") + b"\0") * 3))
    client.closed(QUOTA_EXCEEDED)


def stomp(s: Scenario) -> None:
    def connect(**headers: object) -> Stomp:
        client = Stomp(socket.create_connection((HOST, s.options.stomp), 60))
        client.send("CONNECT", accept_version="1.2", **headers)
        return client

    s.equal("a large CONNECT", connect(padding="x" * 200).read().command, "ERROR")
    first = connect()
    s.equal("the first client", first.read().command, "CONNECTED")
    s.equal("the second client", connect().read().command, "ERROR")


def origins(s: Scenario) -> None:
    port = s.options.web_stomp
    for origin, status in [(f"http://{HOST}:{port}", 101), (f"http://{HOST}:1", 403), ("same_origin", 403), ("", 403)]:
        reply = send(port, "GET", "/ws", headers={**UPGRADE, "origin": origin, "sec-websocket-protocol": "v12.stomp"})
        s.equal(f"the origin {origin!r}", reply.status, status)
        if status == 101:
            s.equal("HSTS", reply.headers["strict-transport-security"], "max-age=9")


def body(s: Scenario) -> None:
    for part in [definitions, polling, mqtt, stomp, origins]:
        part(s)


def arguments(parser: argparse.ArgumentParser) -> None:
    for port in ["--http", "--mqtt", "--stomp", "--web-stomp"]:
        parser.add_argument(port, type=int, required=True)


run("optional_limits.py", body, arguments)
