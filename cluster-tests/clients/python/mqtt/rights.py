"""A user who connects with another's client identifier."""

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
