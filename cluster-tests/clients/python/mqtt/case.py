"""One test's virtual host, with its MQTT clients."""

import json
import queue
import socket
import ssl
from typing import Any

import amqp10.case
import paho.mqtt.client as paho
from harness.ctl import run_ctl
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.subscribeoptions import SubscribeOptions

from mqtt import paho_thread
from mqtt.raw import TIMEOUT, Raw, properties

equal, becomes = amqp10.case.equal, amqp10.case.becomes


class Paho:
    """paho-mqtt with calls that wait for their replies."""

    def __init__(self, client_id: str, version: int, persistent: bool, transport: str) -> None:
        self.v5, self.persistent = version == 5, persistent
        self.replies, self.messages = queue.Queue(), queue.Queue()
        clean = None if self.v5 else not persistent
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, clean, protocol=version, transport=transport)
        client.on_socket_open = self.opened
        client.on_connect = lambda _c, _u, flags, reason, _p: self.replies.put((reason.value, flags.session_present))
        client.on_publish = lambda _c, _u, _id, reason, _p: self.replies.put(reason.value)
        client.on_subscribe = client.on_unsubscribe = lambda _c, _u, _id, codes, _p: self.replies.put(codes)
        client.on_message = lambda _c, _u, message: self.messages.put(message)
        client.ws_set_options("/ws", {"Origin": "http://localhost"})
        self.client = client

    @staticmethod
    def opened(_client: paho.Client, _data: None, opened: Any) -> None:
        if isinstance(opened, socket.socket):
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def connect(self, port: int, keep_alive: int) -> int:
        expiry = properties(PacketTypes.CONNECT, SessionExpiryInterval=600)
        options = {"clean_start": False, "properties": expiry} if self.v5 and self.persistent else {}
        self.client.connect("127.0.0.1", port, keep_alive, **options)
        self.client.loop_start()
        reason, self.present = self.replies.get(timeout=TIMEOUT)
        return reason

    def close(self) -> None:
        paho_thread.disconnect(self.client)

    def subscribe(self, name: str, qos: int = 1, number: int = 0, **options: Any) -> int:
        values = properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=number) if number else None
        self.client.subscribe((name, SubscribeOptions(qos, **options) if self.v5 else qos), properties=values)
        return self.replies.get(timeout=TIMEOUT)[0].value

    def unsubscribe(self, name: str) -> int:
        self.client.unsubscribe(name)
        return self.replies.get(timeout=TIMEOUT)[0].value

    def publish(self, topic: str, payload: str | bytes = "x", qos: int = 1, retain: bool = False, **values: Any) -> int:
        self.client.publish(topic, payload, qos, retain, properties(PacketTypes.PUBLISH, **values) if values else None)
        return self.replies.get(timeout=TIMEOUT)

    def get(self) -> paho.MQTTMessage:
        return self.messages.get(timeout=TIMEOUT)

    def payloads(self, count: int) -> list[str]:
        return [self.get().payload.decode() for _ in range(count)]


class Case(amqp10.case.Case):
    def mqtt_port(self, node: int = 1, kind: str = "mqtt") -> int:
        return self.nodes[node % len(self.nodes)][kind]

    def paho(self, client_id: str = "", node: int = 1, version: int = 5, persistent: bool = False, kind: str = "mqtt",
             tls: ssl.SSLContext | None = None, reason: int = 0, keep_alive: int = 60) -> Paho:
        """With `tls` the certificate logs in."""
        client = Paho(client_id, version, persistent, "websockets" if kind == "web" else "tcp")
        self.callback(client.close)
        if tls:
            client.client.tls_set_context(tls)
        else:
            client.client.username_pw_set(f"{self.vhost}:guest", "guest")
        equal(client.connect(self.nodes[0]["extra"][kind] if tls else self.mqtt_port(node, kind), keep_alive), reason)
        if reason:
            # It would keep trying.
            client.close()
        return client

    def socket(self, node: int = 1, version: int = 5, kind: str = "mqtt") -> Raw:
        raw = Raw(self.mqtt_port(node, kind), version)
        self.callback(raw.close)
        return raw

    def raw(self, client_id: str = "", node: int = 1, version: int = 5, reason: int = 0, **fields: Any) -> Raw:
        raw = self.socket(node, version)
        raw.send(raw.connect_packet(client_id, **{"user": f"{self.vhost}:guest", **fields}))
        assert (got := raw.connack()) == reason, f"got {got:#x} {raw.granted}, expected {reason:#x}"
        return raw

    def session(self, client_id: str, node: int = 1, expiry: int = 600, **fields: Any) -> Raw:
        return self.raw(client_id, node, clean=False, SessionExpiryInterval=expiry, **fields)

    def upgrade(self, path: str = "/ws", headers: str = "Sec-WebSocket-Protocol: x, mqtt\r\n", host: str = "localhost") -> tuple[int, Raw]:
        raw = self.socket(kind="web")
        raw.send((f"GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n{headers}"
                  "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n").encode())
        status = int(raw.input.readline().split()[1])
        while raw.input.readline().strip():
            pass
        return status, raw

    def rows(self, *command: str) -> Any:
        return json.loads(self.ctl(*command, "--formatter", "json"))

    def control_queue(self, action: str, name: str) -> None:
        run_ctl(self.nodes[0]["ctl"], action, "-p", self.vhost, name, tool="queues")

    def queues(self, column: str = "type") -> dict[str, Any]:
        return {row["name"]: row[column] for row in self.rows("list_queues", "-p", self.vhost, "name", column)}
