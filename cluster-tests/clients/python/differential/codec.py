"""AMQP 0-9-1 methods and properties with explicitly typed fields, which client libraries choose for themselves."""

import functools
import io
import struct
from typing import Any

# A field's type octet and its value. A table ("F") is a dict of fields and an array ("A") a list of them.
Field = tuple[str, Any]
Table = dict[str, Field]

# Strings carry arbitrary bytes as lone surrogates.
ERRORS = "surrogateescape"
NUMBERS = {"t": "?", "b": "b", "B": "B", "s": "h", "u": "H", "I": "i", "i": "I", "l": "q", "f": "f", "d": "d", "T": "Q"}

# Each argument is name:kind. The kinds are those of NUMBERS, "z" for a short string, "F" for a table and "." for a bit.
METHODS = {
    "connection.start-ok": (10, 11, "properties:F mechanism:z response:S locale:z"),
    "connection.close": (10, 50, "code:u text:z class:u method:u"),
    "connection.close-ok": (10, 51, ""),
    "channel.open": (20, 10, "_:z"),
    "channel.open-ok": (20, 11, ""),
    "channel.flow": (20, 20, "active:."),
    "channel.flow-ok": (20, 21, "active:."),
    "channel.close": (20, 40, "code:u text:z class:u method:u"),
    "channel.close-ok": (20, 41, ""),
    "exchange.declare": (40, 10, "_:u exchange:z type:z passive:. durable:. auto_delete:. internal:. nowait:. arguments:F"),
    "exchange.declare-ok": (40, 11, ""),
    "exchange.delete": (40, 20, "_:u exchange:z if_unused:. nowait:."),
    "exchange.delete-ok": (40, 21, ""),
    "exchange.bind": (40, 30, "_:u destination:z exchange:z key:z nowait:. arguments:F"),
    "exchange.bind-ok": (40, 31, ""),
    "exchange.unbind": (40, 40, "_:u destination:z exchange:z key:z nowait:. arguments:F"),
    "exchange.unbind-ok": (40, 51, ""),
    "queue.declare": (50, 10, "_:u queue:z passive:. durable:. exclusive:. auto_delete:. nowait:. arguments:F"),
    "queue.declare-ok": (50, 11, "queue:z messages:i consumers:i"),
    "queue.bind": (50, 20, "_:u queue:z exchange:z key:z nowait:. arguments:F"),
    "queue.bind-ok": (50, 21, ""),
    "queue.purge": (50, 30, "_:u queue:z nowait:."),
    "queue.purge-ok": (50, 31, "messages:i"),
    "queue.delete": (50, 40, "_:u queue:z if_unused:. if_empty:. nowait:."),
    "queue.delete-ok": (50, 41, "messages:i"),
    "queue.unbind": (50, 50, "_:u queue:z exchange:z key:z arguments:F"),
    "queue.unbind-ok": (50, 51, ""),
    "basic.qos": (60, 10, "size:i count:u global:."),
    "basic.qos-ok": (60, 11, ""),
    "basic.consume": (60, 20, "_:u queue:z consumer:z no_local:. no_ack:. exclusive:. nowait:. arguments:F"),
    "basic.consume-ok": (60, 21, "consumer:z"),
    "basic.cancel": (60, 30, "consumer:z nowait:."),
    "basic.cancel-ok": (60, 31, "consumer:z"),
    "basic.publish": (60, 40, "_:u exchange:z key:z mandatory:. immediate:."),
    "basic.return": (60, 50, "code:u text:z exchange:z key:z"),
    "basic.deliver": (60, 60, "consumer:z tag:T redelivered:. exchange:z key:z"),
    "basic.get": (60, 70, "_:u queue:z no_ack:."),
    "basic.get-ok": (60, 71, "tag:T redelivered:. exchange:z key:z messages:i"),
    "basic.get-empty": (60, 72, ""),
    "basic.ack": (60, 80, "tag:T multiple:."),
    "basic.reject": (60, 90, "tag:T requeue:."),
    "basic.recover": (60, 110, "requeue:."),
    "basic.recover-ok": (60, 111, ""),
    "basic.nack": (60, 120, "tag:T multiple:. requeue:."),
    "confirm.select": (85, 10, "nowait:."),
    "confirm.select-ok": (85, 11, ""),
    "tx.select": (90, 10, ""),
    "tx.select-ok": (90, 11, ""),
    "tx.commit": (90, 20, ""),
    "tx.commit-ok": (90, 21, ""),
    "tx.rollback": (90, 30, ""),
    "tx.rollback-ok": (90, 31, ""),
}
NAMES = {(class_id, method_id): name for name, (class_id, method_id, _) in METHODS.items()}
PROPERTIES = (
    "content_type:z content_encoding:z headers:F delivery_mode:B priority:B correlation_id:z reply_to:z expiration:z "
    "message_id:z timestamp:T type:z user_id:z app_id:z cluster_id:z"
)


@functools.cache
def layout(text: str) -> list[list[str]]:
    return [argument.split(":") for argument in text.split()]


def encode(kind: str, value: Any) -> bytes:
    """`None` is zero or empty."""
    if kind in NUMBERS:
        return struct.pack(">" + NUMBERS[kind], value or 0)
    if kind == "V":
        return b""
    if kind == "D":
        return struct.pack(">BI", *value)
    if kind == "F":
        data = b"".join(encode("z", name) + field[0].encode() + encode(*field) for name, field in (value or {}).items())
    elif kind == "A":
        data = b"".join(field[0].encode() + encode(*field) for field in value)
    else:
        data = (value or "").encode(errors=ERRORS)
    return encode("B" if kind == "z" else "i", len(data)) + data


def decode(kind: str, source: io.BytesIO) -> Any:
    if kind in NUMBERS:
        code = ">" + NUMBERS[kind]
        return struct.unpack(code, source.read(struct.calcsize(code)))[0]
    if kind == "V":
        return None
    if kind == "D":
        return struct.unpack(">BI", source.read(5))
    data = source.read(decode("B" if kind == "z" else "i", source))
    if kind not in "FA":
        return data.decode(errors=ERRORS)
    inner, fields = io.BytesIO(data), []
    while inner.tell() < len(data):
        name = decode("z", inner) if kind == "F" else None
        field_kind = inner.read(1).decode()
        fields.append((name, (field_kind, decode(field_kind, inner))))
    return dict(fields) if kind == "F" else [field for _, field in fields]


def encode_method(name: str, values: dict[str, Any]) -> bytes:
    class_id, method_id, arguments = METHODS[name]
    out, bit = bytearray(struct.pack(">HH", class_id, method_id)), 0
    for argument, kind in layout(arguments):
        if kind != ".":
            out += encode(kind, values.get(argument))
            continue
        if bit == 0:
            out.append(0)
        out[-1] |= bool(values.get(argument)) << bit
        bit += 1
    return bytes(out)


def decode_method(payload: bytes) -> tuple[str, dict[str, Any]]:
    name, source = NAMES[struct.unpack(">HH", payload[:4])], io.BytesIO(payload[4:])
    values, bits = {}, None
    for argument, kind in layout(METHODS[name][2]):
        if kind == ".":
            bits = decode("B", source) if bits is None else bits >> 1
            values[argument] = bool(bits & 1)
        else:
            values[argument] = decode(kind, source)
    return name, values


def encode_header(size: int, properties: dict[str, Any]) -> bytes:
    present = [(index, name, kind) for index, (name, kind) in enumerate(layout(PROPERTIES)) if name in properties]
    flags = sum(0x8000 >> index for index, _, _ in present)
    return struct.pack(">HHQH", 60, 0, size, flags) + b"".join(encode(kind, properties[name]) for _, name, kind in present)


def decode_header(payload: bytes) -> tuple[int, dict[str, Any]]:
    (size, flags), source = struct.unpack(">QH", payload[4:14]), io.BytesIO(payload[14:])
    present = [entry for index, entry in enumerate(layout(PROPERTIES)) if flags & 0x8000 >> index]
    return size, {name: decode(kind, source) for name, kind in present}
