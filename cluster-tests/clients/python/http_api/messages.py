"""Publishing, fetching and peeking."""

import base64

from .case import Case, becomes, equal, has


def test_bytes_and_properties_make_the_round_trip(case: Case) -> None:
    equal(case.publish("q"), {"routed": False})
    case.queue("q")
    properties = {"delivery_mode": 2, "timestamp": 5, "type": "t", "headers": {"a": [1, 1.5, {"b": True}]}}
    message = {
        "routing_key": "q",
        "payload": base64.b64encode(bytes(range(256))).decode(),
        "payload_encoding": "base64",
        "properties": properties,
    }
    for _ in range(2):
        equal(case.expect(200, "POST exchanges/$//publish", message), {"routed": True})
    equal(case.channel().basic_get("q", auto_ack=True)[2], bytes(range(256)))
    has(case.on(1).fetch("q")[0], payload_bytes=256, message_count=0, **message)


def test_peeking_changes_nothing_and_fetching_does(case: Case) -> None:
    for kind in ["single", "classic", "quorum"]:
        case.queue(kind, kind)
        for payload in ["a", "éé", "c"]:
            case.publish(kind, payload)
        peeked = case.on(1).get(f"queues/$/{kind}/peek")
        equal(
            [(m["payload"], m["redelivered"], m["properties"]) for m in peeked],
            [(p, False, []) for p in ["a", "éé", "c"]],
        )
        equal([m["payload"] for m in case.get(f"queues/$/{kind}/peek?offset=1&count=1&truncate=3")], ["é"])
        equal(case.on(2).fetch(kind, "ack_requeue_true"), peeked)
        has(case.get(f"queues/$/{kind}"), messages_ready=3)
        equal([(m["payload"], m["redelivered"]) for m in case.fetch(kind)], [(p, True) for p in ["a", "éé", "c"]])
        has(case.get(f"queues/$/{kind}"), messages=0)


def test_rejections(case: Case) -> None:
    case.queue("dead")
    limits = {"x-max-length": 1, "x-overflow": "reject-publish"}
    case.queue("q", arguments={**limits, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
    case.publish("q")
    assert "queue limits" in case.publish("q", status=400)["reason"]
    case.fetch("q", "reject_requeue_false")
    becomes(lambda: case.get("queues/$/dead")["messages"], 1)


def test_priority_lanes(case: Case) -> None:
    case.queue("q", "quorum")
    for priority in [1, 9, 1, 9, 9]:
        case.publish("q", priority=priority)
    has(
        case.on(2).get("queues/$/q"),
        messages_ready_high=3,
        messages_ready_normal=2,
        messages_by_priority={"9": 3, "1": 2},
    )
    equal([m["properties"]["priority"] for m in case.get("queues/$/q/peek")], [9, 9, 9, 1, 1])
