"""Compressed WebSocket frames and the PROXY header, on a node that takes frames of 3 MB."""

import struct
import zlib

from mqtt.case import Case, equal
from mqtt.raw import Raw, packet, text

OFFER = "Sec-WebSocket-Protocol: mqtt\r\nSec-WebSocket-Extensions: other, permessage-deflate\r\n"
PINGREQ, PINGRESP = packet(0xC0), b"\x82\2\xd0\0"


def frame(first: int, payload: bytes) -> bytes:
    length = bytes([0x80 | len(payload)]) if len(payload) < 126 else struct.pack(">BH", 0xFE, len(payload))
    return bytes([first]) + length + bytes(4) + payload


def deflate(data: bytes, final_block: bool = False) -> bytes:
    stream = zlib.compressobj(wbits=-15)
    return stream.compress(data) + (stream.flush() + b"\0" if final_block else stream.flush(zlib.Z_SYNC_FLUSH)[:-4])


def connected(case: Case) -> Raw:
    _, raw = case.upgrade(headers=OFFER)
    raw.version = 4
    raw.send(frame(0xC2, deflate(raw.connect_packet("", f"{case.vhost}:guest"))))
    equal(raw.input.read(6), b"\x82\4\x20\2\0\0")
    return raw


def closes(raw: Raw, sent: bytes, status: int) -> None:
    raw.send(sent)
    equal(raw.input.read(), b"\x88\2" + status.to_bytes(2, "big"))


def test_compressed_messages_may_be_split_empty_or_end_in_a_final_block(case: Case) -> None:
    raw, data = connected(case), deflate(PINGREQ)
    for byte in frame(0x42, data[:1]) + frame(0x8A, b"pong") + frame(0, data[1:]) + frame(0x80, b""):
        raw.send(bytes([byte]))
    equal(raw.input.read(4), PINGRESP)
    for sent in [frame(0xC2, deflate(PINGREQ, final_block=True)), frame(0xC2, deflate(b"")) * 1000 + frame(0x82, PINGREQ)]:
        raw.send(sent)
        equal(raw.input.read(4), PINGRESP)


def test_limits_apply_to_inflated_bytes(case: Case) -> None:
    closes(case.upgrade(headers=OFFER)[1], frame(0xC2, deflate(packet(0x10, bytes(70_000)))), 1002)
    for size, status in [(4_000_000, 1009), (17_000_000, 1002)]:
        closes(connected(case), frame(0xC2, deflate(packet(0x30, text("t") + bytes(size)))), status)


def test_invalid_compression_closes_the_connection(case: Case) -> None:
    closes(case.upgrade()[1], frame(0xC2, deflate(b"")), 1002)
    for sent, status in [(frame(0xC2, b"\xff\xff"), 1007), (frame(0xC9, b""), 1002), (frame(0x42, b"") + frame(0xC0, b""), 1002)]:
        closes(connected(case), sent, status)


def test_a_loopback_user_is_refused_by_the_address_in_the_proxy_header(case: Case) -> None:
    for source, user, reason in [("127.0.0.1", "guest", 0), ("192.0.2.1", "guest", 0x87), ("192.0.2.1", None, 0x87),
                                 ("192.0.2.1", "nobody", 0x87), ("127.0.0.1", "nobody", 0x86)]:
        raw = case.socket()
        raw.send(f"PROXY TCP4 {source} 127.0.0.1 40000 1883\r\n".encode() + raw.connect_packet("", user))
        equal(raw.connack(), reason)
