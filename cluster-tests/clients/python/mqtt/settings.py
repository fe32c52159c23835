"""A node with settings.conf and TLS listeners."""

import json
import ssl

from mqtt.case import Case, becomes, equal
from mqtt.raw import PUBREC, packet, text
from mqtt.retained import retained
from mqtt.transports import OFFER, closes, deflate, frame


def test_a_certificate_gives_user_vhost_and_client_id(case: Case) -> None:
    pki = case.nodes[0]["extra"]["pki"]
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(f"{pki}/ca.pem")
    tls.load_cert_chain(f"{pki}/client.pem", f"{pki}/client.key")
    case.ctl("add_user", "client", "unused")
    case.permit("client")
    case.ctl("set_global_parameter", "mqtt_default_vhosts", json.dumps({r"CN=client,O=Shop\,Inc": case.vhost}))
    for kind in ["mqtt", "web"]:
        client = case.paho("first", kind=kind, tls=tls)
        client.subscribe("t")
        client.publish("t", bytes(300_000))
        equal(client.get().payload, bytes(300_000))
        command = "list_web_mqtt_connections" if kind == "web" else "list_mqtt_connections"
        equal(case.rows(command, "ssl_login_name"), [{"ssl_login_name": "client"}])
        client.close()
    case.paho("second", tls=tls, reason=0x85)
    case.raw(user=None, reason=0x86)


def test_topic_permissions_take_the_client_id_literally(case: Case) -> None:
    case.ctl("set_topic_permissions", "-p", case.vhost, "guest", "amq.topic", "^{client_id}-x$", "^{client_id}-x$")
    client = case.paho(".*")
    equal([client.publish("a-x"), client.subscribe("a-x")], [0x87, 0x87])
    equal(case.raw("a").subscribe("b-x", "a-x"), [0x87, 1])

    case.ctl("set_topic_permissions", "-p", case.vhost, "guest", "amq.topic", "", r"^devices\.{client_id}\.")
    equal(case.raw("*").subscribe("devices/+/#"), [0x87])
    equal(case.raw("b").subscribe("devices/b/#"), [1])


def test_limits_are_announced_and_enforced(case: Case) -> None:
    raw = case.raw()
    expected = {"MaximumQoS": 1, "ServerKeepAlive": 30, "ReceiveMaximum": 2, "SharedSubscriptionAvailable": 0}
    equal({name: raw.granted[name] for name in expected}, expected)
    equal(raw.subscribe("a", "$share/g/a", options=2), [1, 0x9E])
    raw.publish("t", qos=2)
    raw.closed(0x9B)
    raw = case.raw()
    raw.send(b"".join(packet(0x32, text("t") + bytes([0, number, 0])) for number in [1, 2, 3]))
    equal(list(iter(raw.read, None))[-1][1][0], 0x93)
    raw = case.raw(version=4)
    raw.publish("t", qos=2)
    raw.expect(PUBREC)


def test_messages_are_translated_annotated_and_retained_within_the_limit(case: Case) -> None:
    client = case.paho("c")
    equal([client.publish(topic, retain=True) for topic in ["spBv1.0/a", "spBv1.0/b"]], [0x10, 0x97])
    equal(retained(client, "+/+"), ["spBv1.0/a"])
    client.publish("a/b")
    equal(client.get().properties.UserProperty, [("x-opt-mqtt-client-id", "c")])


def test_websockets_are_checked_and_pinged(case: Case) -> None:
    headers = "Sec-WebSocket-Protocol: mqtt\r\nOrigin: https://{}.example\r\n"
    equal(case.upgrade(headers=headers.format("other"))[0], 403)
    silent, (_, idle) = case.socket(), case.upgrade(headers=headers.format("app"))
    idle.version = 4
    connect = idle.connect_packet("c", "guest")
    idle.send(bytes([0x82, 0x80 | len(connect), 0, 0, 0, 0]) + connect)
    equal(idle.input.read(6), b"\x82\4\x20\2\0\0")
    equal(idle.input.read(2), b"\x89\0")
    silent.closed()


def test_upgrade_requests_are_limited(case: Case) -> None:
    offer = "Sec-WebSocket-Protocol: mqtt\r\n"
    for excess in [0, 1]:
        equal(case.upgrade("/ws?" + "q" * (33 + excess))[0], 414 if excess else 101)
        for headers in ["A: b\r\n" * (4 + excess), f"{'A' * (30 + excess)}: b\r\n", f"A: {'b' * (200_000 + excess)}\r\n"]:
            equal(case.upgrade(headers=offer + headers)[0], 431 if excess else 101)


def test_compression_can_be_turned_off(case: Case) -> None:
    _, raw = case.upgrade(headers=OFFER)
    closes(raw, frame(0xC2, deflate(raw.connect_packet("", "guest"))), 1002)


def test_the_node_limits_count_all_transports(case: Case) -> None:
    becomes(lambda: case.rows("list_mqtt_connections") + case.rows("list_web_mqtt_connections"), [])
    for reason in [0, 0, 0x97]:
        case.paho(kind="web", reason=reason)
    for reason in [0] * 8 + [0x97]:
        case.raw(reason=reason)
    case.raw(version=4, reason=5)
    case.raw(user="unknown", reason=0x97)
