"""CONNECT, violations and WebSocket framing."""

import json

from mqtt.case import Case, equal
from mqtt.raw import PUBACK, packet, text


def violations(none: bytes) -> list[tuple[bytes, int]]:
    """`none` is an empty property block of the version."""
    def subscribe(name: str, options: int = 0) -> bytes:
        return packet(0x82, b"\0\1" + none + text(name) + bytes([options]))

    malformed = [packet(0xC1), packet(0xC0, b"x"), packet(0x60, b"\0\1"), b"\x30\xff\xff\xff\xff\1", packet(0x30, b"\0\5a")]
    malformed += [packet(0x30, text(name) + none) for name in [b"\xff", b"a\0", b"\xed\xa0\x80"]]
    malformed += [packet(0x36, text("a") + b"\0\1" + none), packet(0x82, b"\0\1" + none), packet(0xA2, b"\0\1" + none)]
    malformed += [subscribe(name) for name in ["", "a/#/b", "a+", "/" * 201]] + [subscribe("a", bad) for bad in [3, 0x30, 0x40]]
    forbidden = [packet(first) for first in [0x00, 0x10, 0x20, 0xF0]] + [packet(0x32, text("a") + b"\0\0" + none)]
    forbidden += [packet(0x30, text(name) + none) for name in ["", "a/+", "#", "/" * 201]]
    others = [(b"\x30\xff\xff\xff\x7f", 0x95), (packet(0x30, text("$SYS/x") + none), 0x87)]
    if none:
        malformed += [packet(0x30, text("a") + block) for block in [b"\2\x0b\1", b"\2\1\2", b"\4\1\0\1\0"]]
        forbidden += [subscribe("$share/g/a", 4), packet(0x30, b"\0\0\3\x23\0\1"), packet(0xE0, b"\0\5\x11\0\0\0\1")]
        others += [(packet(0x30, text("a") + b"\3\x23\0" + alias), 0x94) for alias in [b"\0", b"\x11"]]
    return [(bad, 0x81) for bad in malformed] + [(bad, 0x82) for bad in forbidden] + others


def test_a_violation_ends_the_connection_and_publishes_the_will(case: Case) -> None:
    observer = case.paho()
    observer.subscribe("#", 0)
    for version, none in [(4, b""), (5, b"\0")]:
        for number, (bad, reason) in enumerate(violations(none)):
            raw = case.raw(str(number), version=version, will={})
            raw.send(bad + packet(0x30, text("never") + none))
            raw.closed(reason)
            equal(observer.get().topic, f"will/{number}")


def test_an_invalid_connect_gets_no_reply(case: Case) -> None:
    flags = [packet(0x10, text("MQTT") + bytes([4, bad, 0, 0]) + text("c")) for bad in [0x03, 0x0A, 0x22, 0x42]]
    for bad in [*flags, b"GET / HTTP/1.1\r\n", packet(0x10, bytes(70_000)), packet(0x10, text("MQTX") + b"\4\2\0\0\0\0")]:
        raw = case.socket()
        raw.send(bad)
        raw.closed()
    case.raw(version=2, reason=1)
    case.raw(version=6, reason=0x84)
    case.raw(AuthenticationMethod="x", reason=0x8C)


def test_packets_may_be_pipelined_or_split(case: Case) -> None:
    for step in [1, 1000]:
        raw = case.socket(version=4)
        data = raw.connect_packet("c", f"{case.vhost}:guest") + packet(0xC0) + packet(0x32, text("a") + b"\0\7")
        for at in range(0, len(data), step):
            raw.send(data[at:at + step])
        equal([raw.read() for _ in range(3)], [(0x20, b"\0\0"), (0xD0, b""), (PUBACK, b"\0\7")])


def test_an_empty_client_id_is_replaced(case: Case) -> None:
    equal(len({case.raw().granted["AssignedClientIdentifier"] for _ in range(2)}), 2)
    case.raw(version=4)
    case.raw(version=4, clean=False, reason=2)


def test_connack_respects_the_maximum_packet_size(case: Case) -> None:
    equal(case.raw("c", MaximumPacketSize=10).granted, {})
    raw = case.socket()
    raw.send(raw.connect_packet("c", None, MaximumPacketSize=2))
    raw.closed()


def test_the_user_name_or_the_port_chooses_the_vhost(case: Case) -> None:
    case.ctl("set_global_parameter", "mqtt_port_to_vhost_mapping", json.dumps({case.mqtt_port(1): case.vhost}))
    case.callback(case.ctl, "clear_global_parameter", "mqtt_port_to_vhost_mapping")
    for client_id, node, user in [("mapped", 1, "guest"), ("prefixed", 1, "/:guest"), ("anonymous", 2, None)]:
        case.raw(client_id, node, user=user)
    vhosts = {row["client_id"]: row["vhost"] for row in case.rows("list_mqtt_connections", "client_id", "vhost")}
    equal([vhosts[name] for name in ["mapped", "prefixed", "anonymous"]], [case.vhost, "/", "/"])
    case.raw(user="missing:guest", reason=0x86)
    case.raw(user="nobody", version=4, reason=4)


def test_a_silent_client_is_disconnected(case: Case) -> None:
    case.raw(keep_alive=1).closed(0x8D)


def test_websocket_frames_may_split_packets_anywhere(case: Case) -> None:
    def frame(first: int, payload: bytes) -> bytes:
        return bytes([first, 0x80 | len(payload), 1, 2, 3, 4, *(byte ^ (at % 4 + 1) for at, byte in enumerate(payload))])

    equal([case.upgrade("/other")[0], case.upgrade(headers="")[0]], [404, 400])
    _, raw = case.upgrade()
    raw.version = 4
    connect = raw.connect_packet("c", None)
    unmasked_pong = b"\x8a\0"
    for byte in frame(0x02, connect[:5]) + unmasked_pong + frame(0x89, b"hi") + frame(0x80, connect[5:]):
        raw.send(bytes([byte]))
    equal(raw.input.read(10), b"\x8a\2hi\x82\4\x20\2\0\0")
    raw.send(frame(0x81, b"text"))
    equal(raw.input.read(), b"\x88\2" + (1003).to_bytes(2, "big"))


def test_a_bridge_may_report_its_state(case: Case) -> None:
    observer, bridge, topic = case.paho(), case.raw("site.uplink", version=4), "$SYS/broker/connection/site.uplink/state"
    observer.subscribe("$SYS/broker/connection/#")
    bridge.publish(topic, b"1", 1, retain=True)
    bridge.expect(PUBACK)
    equal(observer.payloads(1), ["1"])


def test_a_page_of_another_site_is_no_loopback_user(case: Case) -> None:
    for origin, host, code in [
        ("http://localhost:3000", "localhost", 0),
        ("http://shop.localhost", "localhost", 0),
        ("https://elsewhere.test", "localhost", 5),
        ("http://localhost:3000", "elsewhere.test", 5),
    ]:
        _, page = case.upgrade(headers=f"Sec-WebSocket-Protocol: mqtt\r\nOrigin: {origin}\r\n", host=host)
        page.version = 4
        connect = page.connect_packet("", f"{case.vhost}:guest")
        page.send(bytes([0x82, 0x80 | len(connect), 0, 0, 0, 0]) + connect)
        equal(page.input.read(6), bytes([0x82, 4, 0x20, 2, 0, code]))
