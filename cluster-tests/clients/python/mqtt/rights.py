"""Users who connect with another's client identifier, or whose permissions change."""

import pika
import pytest

from mqtt.case import Case, becomes, equal
from mqtt.raw import packet, text

GROUP, QUEUE = "$share/g/t", "mqtt-shared-g/t"


def visitor(case: Case, name: str, **permissions: str) -> str:
    case.ctl("add_user", name, "guest")
    case.permit(name, **{"configure": "^$", "write": "^$", "read": "^$", **permissions})
    return f"{case.vhost}:{name}"


def test_ending_a_shared_subscription_takes_the_right_to_delete_its_queue(case: Case) -> None:
    nobody, reader = visitor(case, "unentitled"), visitor(case, "reader", read=".*")
    connected, offline = case.raw("connected"), case.session("offline")
    connected.subscribe("$share/g/other")
    offline.subscribe(GROUP)
    offline.disconnect()
    case.paho().publish("t", "kept")
    for client_id, user, clean in [("offline", nobody, True), ("offline", nobody, False), ("offline", reader, True),
                                   ("connected", nobody, True), ("connected", reader, False)]:
        case.raw(client_id, user=user, clean=clean, reason=0x87)
    connected.ping()

    resumed = case.session("offline", expiry=0, user=reader)
    equal((resumed.granted["SessionExpiryInterval"], resumed.message().payload), (600, b"kept"))
    resumed.send(packet(0xA2, b"\0\2\0" + text(GROUP)))
    equal(resumed.expect(0xB0)[-1], 0x87)
    resumed.disconnect(SessionExpiryInterval=0)
    equal(case.session("offline").message().payload, b"kept")
    case.raw("offline")
    becomes(lambda: QUEUE in case.queues(), False)


def test_cancelling_a_delayed_will_takes_the_right_to_publish_it(case: Case) -> None:
    nobody, writer = visitor(case, "mute"), visitor(case, "writer", write=".*")
    device = case.session("device", will={"WillDelayInterval": 600})
    device.send(packet(0xE0, b"\4"))
    device.closed()
    for clean in [True, False]:
        case.raw("device", user=nobody, clean=clean, reason=0x87)
    case.raw("device", user=writer)


def test_a_takeover_cannot_cancel_a_delayed_will_without_that_right(case: Case) -> None:
    device = case.session("device", will={"WillDelayInterval": 600})
    case.session("device", user=visitor(case, "silent"), reason=0x87)
    device.ping()


def confined(case: Case, name: str, topics: str) -> str:
    user = visitor(case, name, configure=".*", write=".*", read=".*")
    confine(case, name, topics)
    return user


def confine(case: Case, name: str, topics: str) -> None:
    case.ctl("set_topic_permissions", "-p", case.vhost, name, "amq.topic", topics, topics)


def test_a_session_is_only_for_users_who_may_read_its_topics(case: Case) -> None:
    assert_session_is_private(case, "ada/#")


def test_a_shared_subscription_is_only_for_users_who_may_read_its_topic(case: Case) -> None:
    assert_session_is_private(case, "$share/g/ada/#")


def assert_session_is_private(case: Case, topic_filter: str) -> None:
    suffix = len(topic_filter)
    ada, ben = confined(case, f"ada{suffix}", "^ada"), confined(case, f"ben{suffix}", "^ben")
    phone = case.session("phone", user=ada)
    phone.subscribe(topic_filter)
    phone.disconnect()
    case.paho().publish("ada/mail", "private")

    case.session("phone", user=ben, reason=0x87)
    [queue] = case.queues()
    # Even the user who may read the topic gets at the queue only through the session.
    connection = case.scenario.connect(1, virtual_host=case.vhost, credentials=pika.PlainCredentials(f"ada{suffix}", "guest"))
    case.callback(case.scenario.close)
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="only for its subscriber"):
        connection.channel().basic_get(queue)
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="only for its subscriber"):
        connection.channel().queue_declare("mqtt-subscription-nextqos1", durable=True, arguments={"x-dead-letter-exchange": ""})

    equal(case.session("phone", user=ada).message().payload, b"private")


def test_a_revoked_topic_withholds_its_queued_messages_and_can_be_unsubscribed(case: Case) -> None:
    user = confined(case, "cleo", "^(secret|public)")
    device = case.session("device", user=user)
    device.subscribe("secret/#", "public/#")
    device.disconnect()
    sender = case.paho()
    sender.publish("secret/1", "queued")
    confine(case, "cleo", "^public")
    sender.publish("public/1", "first")

    device = case.session("device", user=user)
    equal(device.message().payload, b"first")
    device.send(packet(0xA2, b"\0\2\0" + text("secret/#")))
    equal(device.expect(0xB0)[-1], 0)
    bindings = case.rows("list_bindings", "-p", case.vhost, "source_name", "routing_key")
    equal([row["routing_key"] for row in bindings if row["source_name"]], ["public.#"])


@pytest.mark.parametrize("qos", [0, 1])
def test_a_subscription_delivers_nothing_while_its_topic_is_revoked(case: Case, qos: int) -> None:
    device = case.raw("device", user=confined(case, f"dora{qos}", "^(secret|public)"))
    device.subscribe("secret/#", "public/#", options=qos)
    confine(case, f"dora{qos}", "^public")
    sender = case.paho()
    sender.publish("secret/1", "hidden")
    sender.publish("public/1", "shown")
    equal(device.message().payload, b"shown")

    confine(case, f"dora{qos}", "^(secret|public)")
    sender.publish("secret/2", "permitted")
    equal(device.message().payload, b"permitted")


def test_messages_wait_while_a_client_may_not_read_its_queue(case: Case) -> None:
    device = case.session("device", user=confined(case, "erin", ".*"))
    device.subscribe("t")
    case.permit("erin", read="^$")
    case.paho().publish("t", "kept")
    becomes(lambda: case.queues("messages_unacknowledged"), {"mqtt-subscription-deviceqos1": 1})
    device.ping()

    case.permit("erin")
    equal(device.message().payload, b"kept")


def test_the_delayed_will_of_a_deleted_user_is_not_published(case: Case) -> None:
    watcher = case.raw("watcher")
    watcher.subscribe("will/#")
    # The second will is due later, so the first would arrive before it.
    for name, delay in [("dismissed", 5), ("employed", 7)]:
        device = case.session(name, user=confined(case, name, ".*"), will={"WillDelayInterval": delay})
        device.send(packet(0xE0, b"\4"))
        device.closed()
        if name == "dismissed":
            case.ctl("delete_user", name)
    equal(watcher.message().topic, "will/employed")
