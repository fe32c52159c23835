"""Fills the bounds on logins, permission checks and exports. The clients beyond each bound must wait, and then succeed."""

import argparse
import asyncio
import io
import json
import select
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from http import HTTPStatus
from http.client import parse_headers

import proton
from harness.api import expect, open_request
from harness.ctl import run_ctl
from harness.wait import becomes, wait_for
from mqtt.raw import PUBACK, Raw, packet, text
from proton.utils import BlockingConnection
from scenario import HOST, Scenario, run

from auth.directory.slapd import slapd
from auth.server import PASSWORD, confirming, login

DEVICES = 300
HTTP_LOGINS = 32
HTTP_CHECKS = 224
LDAP_POOL = 4
BEYOND_TAKEOVER_TIMEOUT = 6
BEYOND_COMMIT_GRACE = 7
REPORTS = 300
EXPORTS = 10
EXPORTED = 40


class Gate:
    """A gate in front of the node's backends. While it is shut, it holds requests and counts them.

    Each handler closes its streams. Otherwise the garbage collector does so on another thread, and can unregister a
    descriptor that a new connection has reused. That connection would never be answered.
    """

    def __init__(self, s: Scenario) -> None:
        self.held = 0
        self.denies_wills = False
        self.slapd_port = s.options.listen
        self.loop = asyncio.new_event_loop()
        self.is_open = asyncio.Event()
        self.is_open.set()
        for serve, port in [(self.answer_http, s.options.http_backend), (self.relay_ldap, s.options.ldap_backend)]:
            self.loop.run_until_complete(asyncio.start_server(serve, HOST, port, backlog=DEVICES))
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    async def admit(self) -> None:
        self.held += 1
        await self.is_open.wait()
        self.held -= 1

    async def answer_http(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while await reader.readline():
            headers = parse_headers(io.BytesIO(await reader.readuntil(b"\r\n\r\n")))
            request = await reader.readexactly(int(headers["content-length"]))
            verdict = b"deny"
            if b"username=web&" in request and not (self.denies_wills and b"routing_key=will" in request):
                await self.admit()
                verdict = b"allow management"
            writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(verdict), verdict))
        writer.close()

    async def relay_ldap(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        replies, requests = await asyncio.open_connection(HOST, self.slapd_port)

        async def relay_replies() -> None:
            while reply := await replies.read(4096):
                writer.write(reply)

        relaying = asyncio.create_task(relay_replies())
        while request := await reader.read(4096):
            await self.admit()
            requests.write(request)
        relaying.cancel()
        requests.close()
        writer.close()

    @contextmanager
    def shut(self) -> Iterator[None]:
        self.loop.call_soon_threadsafe(self.is_open.clear)
        becomes(self.is_open.is_set, False)
        try:
            yield
        finally:
            self.loop.call_soon_threadsafe(self.is_open.set)


def stomp_login(s: Scenario, user: str) -> socket.socket:
    stomp = socket.create_connection((HOST, s.options.stomp), 120)
    stomp.sendall(f"CONNECT\nlogin:{user}\npasscode:{PASSWORD}\n\n\0".encode())
    assert stomp.recv(4096).startswith(b"CONNECTED")
    return stomp


def other_publishers(s: Scenario, user: str) -> list[Callable[[], object]]:
    """Returns a function for each of the other protocols, which publishes one message on a logged-in connection."""
    channel = confirming(login(s, PASSWORD, user))
    amqp10 = BlockingConnection(f"amqp://{HOST}:{s.ports[0]}", user=user, password=PASSWORD, allowed_mechs="PLAIN", timeout=120)
    sender = amqp10.create_sender(f"/exchanges/amq.topic/{user}.amqp10")
    stomp = stomp_login(s, user)

    def send_over_stomp() -> None:
        stomp.sendall(f"SEND\ndestination:/topic/{user}.stomp\nreceipt:1\n\n\0".encode())
        assert stomp.recv(4096).lstrip().startswith(b"RECEIPT")

    return [lambda: channel.basic_publish("amq.topic", f"{user}.amqp091", b""), lambda: sender.send(proton.Message("21.5")), send_over_stomp]


def crowd(s: Scenario, gate: Gate, user: str, logins: int, checks: int) -> None:
    observer = s.connect(heartbeat=0).channel()
    observer.queue_declare(user, durable=True)
    observer.queue_bind(user, "amq.topic", f"{user}.*")

    devices = [Raw(s.options.mqtt, 4) for _ in range(DEVICES)]
    with gate.shut():
        for number, device in enumerate(devices):
            device.send(packet(0x10, text("MQTT") + b"\4\xc2\0\0" + text(f"{user}{number}") + text(user) + text(PASSWORD)))
        becomes(lambda: gate.held, logins)
    s.equal(f"{user}: all log in", {device.connack() for device in devices}, {0})

    others = other_publishers(s, user)
    with ThreadPoolExecutor() as pool:
        with gate.shut():
            publishing = [pool.submit(publish) for publish in others]
            becomes(lambda: gate.held, len(others))

            # The reply to its ping shows that a device waits, and has been neither refused nor acknowledged.
            for number, device in enumerate(devices):
                device.publish(f"{user}/{number}", qos=1)
                device.send(packet(0xC0))
            for device in devices:
                device.expect(0xD0)
            becomes(lambda: gate.held, checks)
            s.equal(f"{user}: nothing is published unchecked", observer.queue_declare(user, True).method.message_count, 0)
        for published in publishing:
            published.result()

    for device in devices:
        device.expect(PUBACK)
        device.close()
    s.equal(f"{user}: all arrive", observer.queue_declare(user, True).method.message_count, DEVICES + len(others))


def takeover(s: Scenario, gate: Gate) -> None:
    """A device returns while the check of its old connection's will waits for the backend."""
    observer = s.connect(heartbeat=0).channel()
    observer.queue_declare("wills", durable=True)
    observer.queue_bind("wills", "amq.topic", "will.*")
    old, new = Raw(s.options.mqtt, 4), Raw(s.options.mqtt, 4)
    # A will is also checked at the CONNECT. A grant would be cached, and the second check would not have to wait.
    gate.denies_wills = True
    old.send(old.connect_packet("meter", "web", will={}))
    s.equal("the device connects", old.connack(), 0)
    gate.denies_wills = False

    with gate.shut():
        new.send(new.connect_packet("meter", "guest", will={}))
        becomes(lambda: gate.held, 1)
        answered, _, _ = select.select([new.socket], [], [], BEYOND_TAKEOVER_TIMEOUT)
        s.equal("the new connection waits for the old one's will", answered, [])
    s.equal("the device connects again", new.connack(), 0)
    becomes(lambda: observer.queue_declare("wills", True).method.message_count, 1)
    new.disconnect()
    old.close()


def drain(s: Scenario, gate: Gate) -> None:
    """Clients publish more than their node reads ahead, and close in order. The node is drained while their checks wait."""
    ctl = json.loads(s.options.ctl)
    channel = s.connect(heartbeat=0).channel()
    channel.queue_declare("reports", durable=True)
    channel.queue_bind("reports", "amq.topic", "reports.*")
    idle, device = Raw(s.options.mqtt, 4), Raw(s.options.mqtt, 4)
    for client, name, user in [(idle, "idle", "guest"), (device, "reporter", "web")]:
        client.send(client.connect_packet(name, user))
        client.connack()

    publisher = login(s, PASSWORD, "web")
    channel = publisher.channel()
    stomp = stomp_login(s, "web")
    body = b"x" * 2000
    topics = ["first"] * (REPORTS - 1) + ["last"]

    def report_over_amqp() -> None:
        for topic in topics:
            channel.basic_publish("amq.topic", f"reports.{topic}", body)
        publisher.close()

    over_stomp = b"".join(f"SEND\ndestination:/topic/reports.{topic}\n\n".encode() + body + b"\0" for topic in topics)
    over_mqtt = b"".join(packet(0x30, text(f"reports/{topic}") + body) for topic in topics)
    with ThreadPoolExecutor() as pool:
        with gate.shut():
            pool.submit(report_over_amqp)
            pool.submit(stomp.sendall, over_stomp + b"DISCONNECT\n\n\0")
            pool.submit(device.send, over_mqtt + packet(0xE0))
            becomes(lambda: gate.held, 3)

            draining = pool.submit(run_ctl, ctl, "drain", tool="upgrade")
            idle.closed()
            s.equal("the drain waits for the checks", wait([draining], BEYOND_COMMIT_GRACE).done, set())
        draining.result()

    run_ctl(ctl, "revive", tool="upgrade")
    observer = s.connect(heartbeat=0).channel()
    becomes(lambda: observer.queue_declare("reports", True).method.message_count, 3 * REPORTS)


def exports(s: Scenario) -> None:
    channel = confirming(s.connect(heartbeat=0))
    channel.queue_declare("archive", durable=True)
    for _ in range(EXPORTED):
        channel.basic_publish("", "archive", b"x" * 250_000)
    may_read = threading.Event()

    def count_lines(_: int) -> tuple[int, int]:
        with open_request(s.options.http, "GET", "queues/%2F/archive/export", timeout=120) as response:
            may_read.wait()
            return response.status, response.read().count(b"\n")

    def scans_are_spent() -> bool:
        breakdown = run_ctl(json.loads(s.options.ctl), "memory_breakdown", "--formatter", "json").stdout
        scans = json.loads(breakdown)["budget"]["scans"]
        return scans["used"] >= scans["limit"]

    # No export can end before the clients read, and there are more of them than the node runs at a time.
    with ThreadPoolExecutor(EXPORTS) as pool:
        counts = pool.map(count_lines, range(EXPORTS))
        try:
            wait_for("the exports to fill their budget", scans_are_spent)
        finally:
            may_read.set()
        s.equal("all exports are whole", list(counts), [(HTTPStatus.OK, EXPORTED)] * EXPORTS)


def body(s: Scenario) -> None:
    gate = Gate(s)
    crowd(s, gate, "web", HTTP_LOGINS, HTTP_CHECKS)
    message = {"routing_key": "web.http", "properties": {}, "payload": "", "payload_encoding": "string"}
    reply = expect(s.options.http, "POST", "exchanges/%2F/amq.topic/publish", message, login=f"web:{PASSWORD}")
    s.equal("the HTTP API waits for the backend too", reply.json(), {"routed": True})
    takeover(s, gate)

    with slapd(s):
        crowd(s, gate, "bob", LDAP_POOL // 2, LDAP_POOL)
    exports(s)
    drain(s, gate)


def arguments(parser: argparse.ArgumentParser) -> None:
    for port in ["http", "mqtt", "stomp", "http-backend", "ldap-backend"]:
        parser.add_argument(f"--{port}", type=int, required=True)
    parser.add_argument("--listen", type=int, required=True, help="port of slapd, behind the gate")
    parser.add_argument("--ctl", required=True)


run("auth/crowds.py", body, arguments)
