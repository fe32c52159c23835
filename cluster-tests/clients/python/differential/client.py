"""Runs a program's steps against one broker, and records what a client can see of them."""

import base64
import http.client
import json
import socket
from dataclasses import dataclass, field
from typing import Any

import wire

from . import codec

VHOST = "differential"
CAPABILITIES = {"capabilities": ("F", {"consumer_cancel_notify": ("t", True)})}
WITH_CONTENT = ("basic.deliver", "basic.get-ok", "basic.return")
SETTLEMENTS = ("basic.ack", "basic.nack", "basic.reject")
# The channel that reads queue depths. Programs use lower numbers.
OBSERVER = 9


@dataclass(frozen=True)
class Step:
    """An AMQP method on a channel, or an HTTP verb with a `path` and a `body` among its values."""

    method: str
    values: dict[str, Any]
    channel: int = 1

    def __str__(self) -> str:
        return f"{self.channel} {self.method} {self.values!a}"


@dataclass
class Reply:
    """`code` is 200 or an HTTP status for success. Error texts are shown but not compared."""

    code: int
    value: Any = None
    text: str = field(default="", compare=False)


@dataclass
class Channel:
    consumers: set[str] = field(default_factory=set)
    # Delivery tags by (consumer, body, position), since deliveries from different queues interleave freely.
    unsettled: dict[tuple[str, str, int], int] = field(default_factory=dict)
    # The bodies of unconfirmed publishes by sequence number; None outside confirm mode.
    unconfirmed: dict[int, str] | None = None
    published: int = 0


class Closed(Exception):
    def __init__(self, reply: Reply) -> None:
        self.reply = reply


class Client:
    def __init__(self, amqp_port: int, http_port: int) -> None:
        self.amqp_port = amqp_port
        self.http = http.client.HTTPConnection("127.0.0.1", http_port, timeout=60)
        self.wire: wire.Wire | None = None
        self.channels: dict[int, Channel] = {}
        # What arrived unasked, in order, by its source: a consumer, a publish or a channel.
        self.events: dict[str, list[Any]] = {}

    def request(self, verb: str, path: str, body: Any = None) -> Reply:
        headers = {"authorization": "Basic " + base64.b64encode(b"guest:guest").decode(), "content-type": "application/json"}
        for last in (False, True):
            try:
                self.http.request(verb, "/api/" + path, None if body is None else json.dumps(body), headers)
                response = self.http.getresponse()
                break
            except ConnectionError:
                # Servers close idle connections.
                self.http.close()
                if last:
                    raise
        text = response.read().decode(errors=codec.ERRORS)
        if response.status >= 400:
            return Reply(response.status, text=text[:300])
        return Reply(response.status, json.loads(text) if text else None)

    def run(self, step: Step) -> Reply:
        if step.method.isupper():
            return self.request(step.method, step.values["path"], step.values.get("body"))
        try:
            return Reply(200, self._run_method(step.channel, step.method, step.values))
        except Closed as closed:
            return closed.reply

    def depth(self, queue: str) -> int | str:
        """The number of ready messages, or the error."""
        reply = self.run(Step("queue.declare", {"queue": queue, "passive": True}, OBSERVER))
        return reply.value["messages"] if reply.code == 200 else f"error {reply.code}"

    def disconnect(self) -> None:
        if self.wire:
            self.run(Step("connection.close", {"code": 200}, 0))
        self._drop()

    def _drop(self) -> None:
        if self.wire:
            self.wire.socket.close()
        self.wire, self.channels = None, {}

    def _connect(self) -> None:
        self.wire = wire.Wire(self.amqp_port, timeout=60)
        self.wire.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.wire.start()
        login = {"properties": CAPABILITIES, "mechanism": "PLAIN", "response": "\0guest\0guest", "locale": "en_US"}
        self._send(0, "connection.start-ok", login)
        self.wire.tune()
        self.wire.open(VHOST)
        self.wire.expect(wire.CONNECTION_OPEN_OK)

    def _run_method(self, number: int, method: str, values: dict[str, Any]) -> Any:
        if not self.wire:
            self._connect()
        if number and number not in self.channels:
            self._call(number, "channel.open", {})
            self.channels[number] = Channel()
        channel = self.channels.get(number, Channel())
        if method == "basic.consume" and values["consumer"] in channel.consumers and not values.get("reuse_tag"):
            return None
        if method in SETTLEMENTS and "tag" not in values:
            if not channel.unsettled:
                return None
            values = values | {"tag": self._take_tag(channel, values)}
        if method == "basic.publish":
            self._publish(number, channel, values)
        elif method in SETTLEMENTS or values.get("nowait"):
            self._send(number, method, values)
        else:
            answer = self._call(number, method, values)
            self._track(number, channel, method, values)
            return answer
        # A method without a reply has succeeded once the next one is answered.
        self._call(number, "channel.flow", {"active": True})
        self._track(number, channel, method, values)
        return None

    def _track(self, number: int, channel: Channel, method: str, values: dict[str, Any]) -> None:
        if method == "basic.consume":
            channel.consumers.add(values["consumer"])
        elif method == "basic.cancel":
            channel.consumers.discard(values["consumer"])
        elif method == "confirm.select" and channel.unconfirmed is None:
            channel.unconfirmed = {}
        elif method == "channel.close":
            del self.channels[number]
        elif method == "connection.close":
            self._drop()

    @staticmethod
    def _take_tag(channel: Channel, values: dict[str, Any]) -> int:
        if values.get("multiple"):
            tag = max(channel.unsettled.values())
            channel.unsettled.clear()
            return tag
        return channel.unsettled.pop(sorted(channel.unsettled)[values["pick"] % len(channel.unsettled)])

    def _publish(self, number: int, channel: Channel, values: dict[str, Any]) -> None:
        body = values["body"].encode(errors=codec.ERRORS)
        if channel.unconfirmed is not None:
            channel.published += 1
            channel.unconfirmed[channel.published] = values["body"]
        frames = wire.frame(wire.METHOD, number, codec.encode_method("basic.publish", values))
        frames += wire.frame(wire.HEADER, number, codec.encode_header(len(body), values.get("properties", {})))
        self.wire.send(frames + (wire.frame(wire.BODY, number, body) if body else b""))

    def _send(self, number: int, method: str, values: dict[str, Any]) -> None:
        self.wire.send(wire.frame(wire.METHOD, number, codec.encode_method(method, values)))

    def _call(self, number: int, method: str, values: dict[str, Any]) -> dict[str, Any]:
        if method == "basic.recover":
            self.channels[number].unsettled.clear()
        self._send(number, method, values)
        while True:
            try:
                source, name, got = self._read()
            except wire.Closed:
                self._drop()
                raise Closed(Reply(0, "connection", "the socket was closed")) from None
            if name == "connection.close":
                self._send(0, "connection.close-ok", {})
                self._drop()
                raise Closed(Reply(got["code"], "connection", got["text"]))
            if name == "channel.close":
                self._send(source, "channel.close-ok", {})
                self.channels.pop(source, None)
                if source == number:
                    raise Closed(Reply(got["code"], "channel", got["text"]))
                self._record(f"channel {source}", got["code"])
            elif name.endswith(("-ok", "-empty")):
                if name == "basic.get-ok":
                    self._hold(source, values["queue"], got, keep=not values.get("no_ack"))
                return got
            elif source in self.channels:
                self._on_event(source, name, got)

    def _read(self) -> tuple[int, str, dict[str, Any]]:
        _, source, payload = self.wire.read_frame()
        name, values = codec.decode_method(payload)
        if name in WITH_CONTENT:
            size, values["properties"] = codec.decode_header(self.wire.read_frame()[2])
            body = b""
            while len(body) < size:
                body += self.wire.read_frame()[2]
            values["body"] = body.decode(errors=codec.ERRORS)
        return source, name, values

    def _hold(self, source: int, holder: str, message: dict[str, Any], *, keep: bool) -> None:
        tag, unsettled = message.pop("tag"), self.channels[source].unsettled
        if keep:
            position = max((key[2] + 1 for key in unsettled if key[:2] == (holder, message["body"])), default=0)
            unsettled[holder, message["body"], position] = tag

    def _on_event(self, source: int, name: str, values: dict[str, Any]) -> None:
        channel = self.channels[source]
        if name == "basic.deliver":
            # By the generator's convention, the tag says whether a consumer acknowledges.
            self._hold(source, values["consumer"], values, keep=not values["consumer"].endswith("/no-ack"))
            self._record("consumer " + values.pop("consumer"), values)
        elif name == "basic.cancel":
            channel.consumers.discard(values["consumer"])
            self._record("consumer " + values["consumer"], "cancelled")
        elif name == "basic.return":
            self._record(f"returns {source}", values)
        else:
            tag = values["tag"]
            for covered in [n for n in channel.unconfirmed if n == tag or (values["multiple"] and n < tag)]:
                self._record("confirm " + channel.unconfirmed.pop(covered), name)

    def _record(self, source: str, event: Any) -> None:
        self.events.setdefault(source, []).append(event)
