"""One AMQP 0-9-1 connection of a program."""

import socket
from dataclasses import dataclass, field
from typing import Any

import wire

from . import codec
from .step import Reply, Step

CAPABILITIES = {"capabilities": ("F", {"consumer_cancel_notify": ("t", True)})}
WITH_CONTENT = ("basic.deliver", "basic.get-ok", "basic.return")
SETTLEMENTS = ("basic.ack", "basic.nack", "basic.reject")


@dataclass
class Channel:
    consumers: set[str] = field(default_factory=set)
    # Tags and messages by (consumer, body, position), since deliveries from different queues interleave freely.
    unsettled: dict[tuple[str, str, int], tuple[int, dict[str, Any]]] = field(default_factory=dict)
    # The bodies of unconfirmed publishes by sequence number; None outside confirm mode.
    unconfirmed: dict[int, str] | None = None
    published: int = 0


class Closed(Exception):
    def __init__(self, reply: Reply) -> None:
        self.reply = reply


class Connection:
    """Opens itself and its channels when a step needs them, also after an error. What arrives unasked goes into `events`."""

    def __init__(self, port: int, vhost: str, events: dict[str, list[Any]]) -> None:
        self.port = port
        self.vhost = vhost
        self.events = events
        self.wire: wire.Wire | None = None
        self.channels: dict[int, Channel] = {}
        # Frames are written only before a read, so pipelined methods reach the broker together.
        self.output = b""

    def run(self, step: Step, *, pipelined: bool = False) -> Reply:
        """If a pipelined method fails, the next step on its channel gets the error."""
        try:
            return Reply(200, self._run_method(step.channel, step.method, step.values, pipelined))
        except Closed as closed:
            return closed.reply

    def catch_up(self) -> None:
        """Reads what the channels have sent so far."""
        for number in [number for number, channel in self.channels.items() if channel.consumers or channel.unconfirmed]:
            if number in self.channels and (reply := self.run(Step("channel.flow", {"active": True}, number))).code != 200:
                self._record(f"channel {number}", reply.code)

    def close(self) -> None:
        if self.wire:
            self.run(Step("connection.close", {"code": 200}, 0))

    def _drop(self) -> None:
        self.wire.socket.close()
        self.wire = None
        self.channels = {}
        self.output = b""

    def _connect(self) -> None:
        self.wire = wire.Wire(self.port, timeout=60)
        self.wire.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.wire.start()
        login = {"properties": CAPABILITIES, "mechanism": "PLAIN", "response": "\0guest\0guest", "locale": "en_US"}
        self._send(0, "connection.start-ok", login)
        self._flush()
        self.wire.tune()
        self.wire.open(self.vhost)
        self.wire.expect(wire.CONNECTION_OPEN_OK)

    def _run_method(self, number: int, method: str, values: dict[str, Any], pipelined: bool) -> Any:
        if not self.wire:
            self._connect()
        if number and number not in self.channels:
            self._call(number, "channel.open", {})
            self.channels[number] = Channel()
        channel = self.channels.get(number, Channel())

        if method == "basic.consume" and values["consumer"] in channel.consumers and not values.get("reuse_tag"):
            pass
        elif method == "basic.publish":
            self._publish(number, channel, values)
        elif method in SETTLEMENTS:
            self._settle(number, channel, method, values)
        elif values.get("nowait"):
            self._send(number, method, values)
        else:
            answer = self._call(number, method, values)
            self._track(number, channel, method, values)
            return answer

        # A method without a reply has succeeded once the next one is answered.
        if not pipelined:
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

    def _settle(self, number: int, channel: Channel, method: str, values: dict[str, Any]) -> None:
        """Settles a given `tag`, or a `pick` of what the channel holds."""
        if "tag" in values:
            self._send(number, method, values)
            return
        if not channel.unsettled:
            return

        if values.get("multiple"):
            tag = max(tag for tag, _ in channel.unsettled.values())
            channel.unsettled.clear()
        else:
            tag, message = channel.unsettled.pop(sorted(channel.unsettled)[values["pick"] % len(channel.unsettled)])
            # Libraries retry by publishing a copy, with the headers that the broker has added.
            if "copy_to" in values:
                self._publish(number, channel, message | {"exchange": "", "key": values["copy_to"]})
        self._send(number, method, values | {"tag": tag})

    def _publish(self, number: int, channel: Channel, values: dict[str, Any]) -> None:
        body = values["body"].encode(errors=codec.ERRORS)
        if channel.unconfirmed is not None:
            channel.published += 1
            channel.unconfirmed[channel.published] = values["body"]
        self._send(number, "basic.publish", values)
        self.output += wire.frame(wire.HEADER, number, codec.encode_header(len(body), values.get("properties", {})))
        self.output += wire.frame(wire.BODY, number, body) if body else b""

    def _send(self, number: int, method: str, values: dict[str, Any]) -> None:
        self.output += wire.frame(wire.METHOD, number, codec.encode_method(method, values))

    def _flush(self) -> None:
        if self.output:
            self.wire.send(self.output)
            self.output = b""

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
                self._flush()
                self._drop()
                raise Closed(Reply(got["code"], "connection", got["text"]))
            if name == "channel.close":
                self._send(source, "channel.close-ok", {})
                self._flush()
                self.channels.pop(source, None)
                if source != number:
                    self._record(f"channel {source}", got["code"])
                    continue
                # When two closes cross, each is answered.
                while method == "channel.close" and self._read()[1] != "channel.close-ok":
                    pass
                raise Closed(Reply(got["code"], "channel", got["text"]))
            if name.endswith(("-ok", "-empty")):
                if name == "basic.get-ok":
                    self._hold(source, values["queue"], got, keep=not values.get("no_ack"))
                return got
            if source in self.channels:
                self._on_event(source, name, got)

    def _read(self) -> tuple[int, str, dict[str, Any]]:
        self._flush()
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
            unsettled[holder, message["body"], position] = tag, message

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
                self._record(f"confirm {covered} of {channel.unconfirmed.pop(covered)}", name)

    def _record(self, source: str, event: Any) -> None:
        self.events.setdefault(source, []).append(event)
