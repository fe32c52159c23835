"""Limits, permissions, slow subscribers and alarms."""

import json
import select

from mqtt.case import Case, becomes, equal
from mqtt.raw import PUBACK, packet

DROPPED = 'rabbitmq_global_messages_dead_lettered_maxlen_total{queue_type="rabbit_mqtt_qos0_queue"'


def test_connection_limits_count_all_transports(case: Case) -> None:
    case.ctl("set_vhost_limits", "-p", case.vhost, '{"max-connections": 2}')
    case.paho("browser", kind="web")
    raw = case.raw(node=0)
    case.raw(reason=0x97)
    case.raw(version=4, reason=5)
    case.raw(user=f"{case.vhost}:unknown", reason=0x97)
    equal(case.rows("list_web_mqtt_connections", "client_id"), [{"client_id": "browser"}])
    case.ctl("close_all_connections", "-p", case.vhost, "bye")
    raw.closed(0x98)


def test_listings_show_unacknowledged_deliveries_on_any_node(case: Case) -> None:
    raw = case.raw("listed", ReceiveMaximum=3)
    raw.subscribe("t")
    case.paho().publish("t")
    message = raw.message()
    row = {"client_id": "listed", "ssl_login_name": "none", "retainer_pid": "", "exchange": "amq.topic", "prefetch": 3,
           "messages_unconfirmed": 0, "messages_unacknowledged": 1}
    for node in [0, 1]:
        assert row in json.loads(case.ctl("list_mqtt_connections", *row, "--formatter", "json", node=node))
    raw.ack(PUBACK, message.id)
    becomes(lambda: row | {"messages_unacknowledged": 0} in case.rows("list_mqtt_connections", *row), True)
    assert "MQTT" not in case.ctl("list_connections", "protocol")


def test_a_user_limit_counts_all_nodes(case: Case) -> None:
    case.ctl("add_user", "limited", "guest")
    case.permit("limited")
    case.ctl("set_user_limits", "limited", '{"max-connections": 1}')
    for node, version, reason in [(0, 5, 0), (1, 5, 0x97), (1, 4, 5)]:
        case.raw("", node, version, reason, user=f"{case.vhost}:limited")


def test_permissions_apply_to_open_connections(case: Case) -> None:
    raw = case.raw()
    raw.subscribe("t", options=0)
    case.permit("guest", read="^$")
    case.paho().publish("t")
    raw.ping()
    refused = case.raw()
    equal(refused.subscribe("a", "b"), [0x87, 0x87])
    refused.closed(0x87)

    case.permit("guest")
    equal(raw.message().topic, "t")


def test_a_subscriber_that_does_not_read_loses_its_oldest_messages(case: Case) -> None:
    slow, publisher, before = case.raw("slow", version=4), case.raw(version=4), case.metric(DROPPED)
    slow.subscribe("t", options=0)
    equal(case.queues(), {"mqtt-subscription-slowqos0": "MQTT QoS 0"})
    for _ in range(9_999):
        publisher.publish("t", bytes(4000))
    publisher.publish("t", b"last", 1)
    publisher.expect(PUBACK)
    received = 1 + sum(1 for _ in iter(lambda: slow.message().payload, b"last"))
    assert 200 <= received < 10_000
    equal(received + case.metric(DROPPED) - before, 10_000)


def test_alarms_block_only_publishers_until_the_last_one_clears(case: Case) -> None:
    def alarms() -> int:
        return len(case.rows("status")["alarms"])

    subscriber = case.session("s")
    subscriber.subscribe("t")
    subscriber.disconnect()
    memory, disk = ["set_vm_memory_high_watermark", "0.6"], ["set_disk_free_limit", "50MB"]
    for reset, value in [(memory, "0"), (disk, "1000000GB")]:
        case.callback(case.ctl, *reset)
        case.ctl(reset[0], value)
    becomes(alarms, 2)
    publisher = case.socket(version=4)
    connect = publisher.connect_packet("blocked", f"{case.vhost}:guest", keep_alive=1)
    publisher.send(connect + packet(0x32, b"\0\1t\0\1first"))
    equal((publisher.connack(), publisher.expect(PUBACK)), (0, b"\0\1"))
    case.ctl(*memory)
    becomes(alarms, 1)
    subscriber = case.session("s")
    equal(subscriber.message().payload, b"first")
    publisher.publish("t", b"held", 1)
    # Neither an acknowledgement nor the keep alive timeout.
    equal(select.select([publisher.socket], [], [], 1.6)[0], [])
    subscriber.ping()
    case.ctl(*disk)
    equal(subscriber.message().payload, b"held")


def test_a_quota_blocks_publishers(case: Case) -> None:
    publisher = case.raw("p")
    publisher.publish("t")
    case.ctl("set_vhost_limits", "-p", case.vhost, '{"max-bytes": 0}')
    blocked = {"vhost": case.vhost, "connection_state": "blocked"}
    becomes(lambda: blocked in case.rows("list_mqtt_connections", *blocked), True)
    publisher.publish("t", b"held", 1)
    case.ctl("clear_vhost_limits", "-p", case.vhost)
    publisher.expect(PUBACK)


def reach_quota(case: Case) -> None:
    """Returns once node 1 enforces it."""
    case.ctl("set_vhost_limits", "-p", case.vhost, '{"max-bytes": 0}')
    case.raw("witness").publish("t")
    await_blocked(case, "witness")


def await_blocked(case: Case, client_id: str) -> None:
    blocked = {"vhost": case.vhost, "client_id": client_id, "connection_state": "blocked"}
    becomes(lambda: blocked in case.rows("list_mqtt_connections", *blocked), True)


def test_a_quota_lets_a_large_message_leave_the_intake(case: Case) -> None:
    publisher, large = case.raw("p", version=4), packet(0x32, b"\0\1t\0\1" + bytes(1_000_000))
    publisher.publish("t")
    publisher.send(large[:600_000])
    becomes(lambda: case.rows("memory_breakdown")["budget"]["intake"]["used"] > 500_000, True)
    reach_quota(case)
    publisher.send(large[600_000:])
    publisher.expect(PUBACK)
    await_blocked(case, "p")
    case.ctl("clear_vhost_limits", "-p", case.vhost)


def test_a_quota_holds_the_first_publish_of_a_connection(case: Case) -> None:
    reach_quota(case)
    publisher = case.raw("p")
    publisher.ping()
    publisher.publish("t", b"held", 1)
    await_blocked(case, "p")
    equal(select.select([publisher.socket], [], [], 0)[0], [])
    case.ctl("clear_vhost_limits", "-p", case.vhost)
    publisher.expect(PUBACK)


def test_clients_that_publish_and_leave_do_not_pass_a_quota(case: Case) -> None:
    reach_quota(case)
    subscriber = case.raw("s")
    subscriber.subscribe("readings", "will/#")
    dropped = case.metric("warren_publishes_dropped_total")
    replaced, hasty = case.raw("replaced"), case.raw("hasty", will={})
    replaced.publish("readings", b"unacknowledged", 1)
    await_blocked(case, "replaced")
    successor = case.raw("replaced")
    hasty.publish("readings", b"unacknowledged")
    hasty.send(packet(0xE0))
    hasty.close()
    becomes(lambda: {"client_id": "hasty"} in case.rows("list_mqtt_connections", "client_id"), False)
    assert case.metric("warren_publishes_dropped_total") > dropped

    # No will comes either, since the DISCONNECT was read.
    case.ctl("clear_vhost_limits", "-p", case.vhost)
    successor.publish("readings", b"first")
    equal(subscriber.message().payload, b"first")


def test_an_alarm_on_another_node_blocks_publishers(case: Case) -> None:
    case.raw("p").publish("t")
    case.callback(case.ctl, "set_vm_memory_high_watermark", "0.6", node=0)
    case.ctl("set_vm_memory_high_watermark", "0", node=0)
    blocked = {"vhost": case.vhost, "connection_state": "blocked"}
    becomes(lambda: blocked in case.rows("list_mqtt_connections", *blocked), True)
