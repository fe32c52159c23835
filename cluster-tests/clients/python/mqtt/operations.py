"""Limits, permissions, alarms and maintenance."""

from mqtt.case import Case, becomes, equal
from mqtt.raw import PUBACK

DROPPED = 'rabbitmq_global_messages_dead_lettered_maxlen_total{queue_type="rabbit_mqtt_qos0_queue"'


def test_connection_limits_count_all_transports(case: Case) -> None:
    case.ctl("set_vhost_limits", "-p", case.vhost, '{"max-connections": 2}')
    case.paho("browser", kind="web")
    raw = case.raw(node=0)
    case.raw(reason=0x97)
    case.raw(version=4, reason=5)
    equal(case.rows("list_web_mqtt_connections", "client_id"), [{"client_id": "browser"}])
    case.ctl("close_all_connections", "-p", case.vhost, "bye")
    raw.closed(0x98)


def test_permissions_apply_to_open_connections(case: Case) -> None:
    raw = case.raw()
    raw.subscribe("t", options=0)
    case.permit("guest", read="^$")
    case.paho().publish("t")
    raw.closed(0x87)
    raw = case.raw()
    equal(raw.subscribe("a", "b"), [0x87, 0x87])
    raw.closed(0x87)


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


def test_an_alarm_blocks_only_publishers(case: Case) -> None:
    publisher = case.raw("p")
    publisher.publish("t", qos=1)
    publisher.expect(PUBACK)
    case.ctl("set_vm_memory_high_watermark", "0", node=0)
    case.callback(case.ctl, "set_vm_memory_high_watermark", "0.6", node=0)
    becomes(lambda: {"connection_state": "blocked"} in case.rows("list_mqtt_connections", "connection_state"), True)
    publisher.publish("t", b"held")
    subscriber = case.raw()
    subscriber.subscribe("t")
    subscriber.ping()
    case.ctl("set_vm_memory_high_watermark", "0.6", node=0)
    equal(subscriber.message().payload, b"held")


def test_a_drain_disconnects_clients_and_publishes_their_wills(case: Case) -> None:
    observer, raw = case.paho(), case.session("c", 2, will={"WillDelayInterval": 1})
    observer.subscribe("will/+")
    case.ctl("drain", node=2)
    case.callback(case.ctl, "revive", node=2)
    raw.closed(0x8B)
    equal(observer.payloads(1), ["c"])
