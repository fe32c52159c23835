"""Conversations with mutated frames, on many sessions at a time. `WARREN_TEST_FRAMES` sets the number of frames.

A frame that does not decode only closes the connection, so most mutations keep the type of their field. The codec has
its own test for the others.
"""

import collections
import contextlib
import os
import pathlib
import random
import re
import struct

from proton import Described, symbol, ubyte, ulong

from amqp10.case import Case, becomes, equal
from amqp10.raw import BODY, SETTLED, Pair, Raw, encode, make, properties, section

SESSIONS = 24
MAX_GROWTH_MIB = 256
RANDOM = random.Random(os.environ.get("PROPTEST_RNG_SEED", "1"))
NUMBERS = [0, 1, 2, 3, 4, 170, 255, 256, 400, 2**31 - 1, 2**31, 2**32 - 2, 2**32 - 1]
# Other values of a type, by its constructors.
VALUES = {
    b"\x41\x42": [b"\x41", b"\x42", b"\x56\0", b"\x56\1"],
    b"\x43\x52\x70": [struct.pack(">BI", 0x70, number) for number in NUMBERS],
    b"\x44\x53\x80": [struct.pack(">BQ", 0x80, number) for number in [*NUMBERS, 2**64 - 1]],
    b"\x50": [b"\x40", b"\x50\0", b"\x50\1"],
    b"\xa0": [b"\x40", *[encode(bytes(size)) for size in [0, 32, 33]]],
}
REPLIES = {"transfer": 0x14, "error": 0x1D, "accepted": 0x24, "rejected": 0x25, "released": 0x26}


def with_byte(data: bytes, at: int, byte: int) -> bytes:
    return b"%b%c%b" % (data[:at], byte, data[at + 1 :])


def damaged(data: bytes) -> bytes:
    at = RANDOM.randrange(len(data))
    return with_byte(data, at, data[at] ^ RANDOM.randrange(1, 256))


def alternatives(field: bytes) -> list[bytes]:
    """Other values for a scalar; for anything else, each change of a character in its texts."""
    values = next((values for codes, values in VALUES.items() if field[0] in codes), None)
    if values is None:
        letters = [at for text in re.finditer(rb"[a-z/][ -;=A-Z_a-z]{2,}[a-z]", field) for at in range(*text.span())]
        values = [with_byte(field, at, byte) for at in letters for byte in b"\0 %/'(0z"]
    return [value for value in values if value != field]


class Frame:
    """Encoded once, so that a mutation costs a join."""

    def __init__(self, kind: str, payload: bytes = b"", **fields: object) -> None:
        composite = make(kind, **fields)
        self.code, self.payload = composite.descriptor, payload
        self.fields = [encode(value) for value in composite.value]
        self.choices = [(at, values) for at, field in enumerate(self.fields) if (values := alternatives(field))]
        self.intact = [self.encode(channel, self.fields, payload) for channel in range(SESSIONS + 1)]

    def encode(self, channel: int, fields: list[bytes], payload: bytes) -> bytes:
        body = b"".join(fields)
        size = 20 + len(body) + len(payload)
        head = struct.pack(">IBxHxBBBII", size, 2, channel, 0x53, self.code, 0xD0, len(body) + 4, len(fields))
        return head + body + payload

    def mutated(self, channel: int) -> bytes:
        draw = RANDOM.random()
        if self.payload and draw > 0.7:
            return self.encode(channel, self.fields, damaged(self.payload))
        fields, (at, values) = self.fields.copy(), RANDOM.choice(self.choices)
        fields[at] = damaged(fields[at]) if draw < 0.0005 else RANDOM.choice(values)
        return self.encode(channel, fields, self.payload)


def marker(text: bytes) -> Frame:
    """An unsettled outcome of an unknown delivery. A session sends it back unless it has ended."""
    return Frame("disposition", role=True, first=int.from_bytes(text, "big"), state=make("modified"))


BEGIN, END = Frame("begin", next_out=0, window=4, out_window=9), Frame("end")
PROBE, BARRIER = marker(b"LIVE"), marker(b"DONE")
Conversation = list[list[Frame]]


def conversation(source: Described, target: str | None, message: bytes, **options: object) -> Conversation:
    """Three turns of a sender on handle 0 and a receiver on handle 1."""

    def transfer(number: int, payload: bytes, more: bool = False) -> Frame:
        flags = {"settled": False, "more": more, "aborted": False}
        return Frame("transfer", payload, handle=0, id=number, tag=b"t", format=0, **flags)

    def flow(window: int, credit: int, drain: bool) -> Frame:
        link = {"handle": 1, "count": 0, "credit": credit, "available": 0, "drain": drain, "echo": False}
        return Frame("flow", next_in=0, window=window, next_out=0, out_window=9, **link)

    link = {"name": "link", "mode": ubyte(2), "rcv_mode": ubyte(0), "count": 0, "max_size": ulong(0), **options}
    sender = Frame("attach", handle=0, role=False, target=make("target", address=target), **link)
    receiver = Frame("attach", handle=1, role=True, source=source, **link)
    outcomes = [make(name) for name in ["accepted", "rejected", "released"]]
    outcomes.append(make("modified", failed=True, annotations={symbol("x-note"): [1]}))
    settle = [Frame("disposition", role=True, first=n, last=n, settled=True, state=s) for n, s in enumerate(outcomes)]
    publish = [transfer(0, message), transfer(1, message[:20], True), transfer(1, message[20:])]
    detach = [Frame("detach", handle=handle, closed=True) for handle in range(2)]
    return [
        [sender, receiver, flow(4, 6, False), *publish],
        [*settle, *publish, flow(99, 9, True)],
        [*settle, *detach, receiver],
    ]


def conversations(case: Case) -> list[Conversation]:
    classic = case.queue("classic", 50, max_length=50, overflow="reject-publish")
    quorum = case.queue("quorum", 50, queue_type="quorum", max_length=50, dead_letter_exchange="amq.fanout")
    stream = case.queue("stream", 1, queue_type="stream", max_length_bytes=10**7, stream_max_segment_size_bytes=10**6)
    case.channel.queue_bind("classic", "amq.fanout")
    message = encode(make("header", durable=False, ttl=60_000)) + section(0x72, {symbol("x-cc"): ["none"]})
    message += properties(id="id", to=classic, subject="subject") + section(0x74, {"count": 1}) + BODY
    request = properties(id="id", to="/exchanges/amq.topic", subject="GET", reply_to="$me") + section(0x77, None)
    filters = {symbol("rabbitmq:stream-offset-spec"): "last", symbol("amqp:sql-filter"): "p.subject LIKE 's%' OR 1 = count"}
    filtered = make("source", address=stream, filter={kind: Described(kind, value) for kind, value in filters.items()})
    replies = make("source", dynamic=True, expiry=symbol("link-detach"), capabilities=symbol("rabbitmq:volatile-queue"))
    return [
        conversation(make("source", address=classic), None, message),
        conversation(make("source", address=classic), "/exchanges/amq.topic/key", message),
        conversation(make("source", address=quorum), quorum, message),
        conversation(filtered, stream, message),
        conversation(replies, classic, message, mode=SETTLED),
        conversation(make("source", address="/management"), "/management", request, **Pair.options()),
    ]


def exchange(raw: Raw, frames: list[bytes], seen: collections.Counter[str]) -> bool:
    """Counts the replies to frames. Returns whether the connection is still open."""
    got = bytearray()
    raw.socket.sendall(b"".join(frames) + BARRIER.intact[0])
    while not (last := re.search(rb"\x70DONE|\0\x53\x18.{3,9}\0\x53\x1d", got, re.DOTALL)):
        more = raw.socket.recv(1 << 16)
        assert more, "the connection ended without a close frame"
        got += more
    seen["mutated"] += got.count(b"\x70LIVE")
    seen.update({name: got.count(b"\0\x53%c" % code) for name, code in REPLIES.items()})
    assert b"amqp:internal-error" not in got, got[got.find(b"amqp:internal-error") :][:200]
    return last[0].endswith(b"DONE")


def play(raw: Raw, scripts: list[Conversation], seen: collections.Counter[str]) -> bool:
    """One conversation on each session. A probe precedes each mutated frame, so that ignored ones do not count."""
    turns = [[], [], []]
    for channel, script in enumerate(RANDOM.choices(scripts, k=SESSIONS), 1):
        turns[0].append(BEGIN.mutated(channel))
        for frames, turn, share in zip(turns, script, [0.25, 0.8, 1], strict=True):
            for frame in turn:
                mutate = RANDOM.random() < share
                frames.append(PROBE.intact[channel] + frame.mutated(channel) if mutate else frame.intact[channel])
        turns[-1].append(END.intact[channel])
    return all(exchange(raw, frames, seen) for frames in turns)


def peak_mib(case: Case) -> int:
    status = pathlib.Path(f"/proc/{case.nodes[0]['pid']}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) >> 10


def test_mutated_frames_leave_nothing_behind(case: Case) -> None:
    scripts, seen, bystander = conversations(case), collections.Counter(), case.raw()
    case.scenario.facts["frames"] = seen
    sender, receiver = bystander.sender(case.queue("bystander")), bystander.receiver("/queues/bystander", 1)
    # A damaged address can be one of version 1, which declares a queue.
    case.ctl("set_vhost_limits", "-p", case.vhost, '{"max-queues": 10}')
    wanted, before = int(os.environ.get("WARREN_TEST_FRAMES", "20000")), peak_mib(case)
    while seen["mutated"] < wanted:
        raw = Raw(case.port())
        # A client that is slow to reply to `close` is reset.
        with raw.socket, contextlib.suppress(ConnectionError):
            raw.socket.settimeout(case.scenario.options.timeout)
            raw.login(case.vhost, max_frame=512)
            raw.begin()
            while play(raw, scripts, seen) and seen["mutated"] < wanted:
                pass
    growth = peak_mib(case) - before
    case.scenario.facts["growth_mib"] = growth
    assert all(seen.values()) and growth < MAX_GROWTH_MIB, (seen, growth)
    equal((bystander.publish(sender, section(0x75, b"7")).kind, bystander.bodies(receiver, 1)), ("accepted", [7]))
    bystander.socket.close()
    columns = ["consumers", "messages_unacknowledged"]
    becomes(lambda: set(case.ctl("list_queues", "-s", "-p", case.vhost, *columns).split()), {"0"})
