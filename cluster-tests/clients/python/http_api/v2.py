"""API v2."""

import uuid

from amqp10.management import STATUSES

from .case import Case, equal, has


def test_queues_and_bindings(case: Case) -> None:
    base, arguments = "v2/vhosts/$", {"b": {"$binary": "/w=="}, "t": [{"$timestamp": 5000}]}
    has(case.expect(201, f"PUT {base}/queues/q1"), name="q1", message_count=0)
    for status, body in [(200, {}), (409, {"auto_delete": True}), (400, {"exclusive": True}), (400, {"typo": 1})]:
        case.expect(status, f"PUT {base}/queues/q1", body)
    case.expect(204, f"PUT {base}/exchanges/e1")
    created = case.send(
        "POST",
        f"{base}/bindings",
        {"source": "e1", "destination_queue": "q1", "binding_key": "a;b", "arguments": arguments},
    )
    (binding,) = case.get(f"{base}/bindings?src=e1&dstq=q1")
    equal((created.status, created.headers["location"]), (204, binding["location"]))
    has(binding, binding_key="a;b", arguments=arguments)
    equal(case.get(f"{base}/bindings?src=e1&dstq=q1&key=other"), [])
    for _ in range(2):
        case.expect(204, f"DELETE {binding['location']}")
    equal(case.get(f"{base}/bindings?src=e1&dstq=q1"), [])
    case.publish("q1")
    equal(case.expect(200, f"DELETE {base}/queues/q1"), {"message_count": 1})
    case.expect(404, f"GET {base}/queues/q1")


def test_statuses_are_those_of_amqp(case: Case) -> None:
    case.channel().queue_declare("private", exclusive=True)
    for method, target, body, status, _ in STATUSES:
        if target == "/auth/tokens":
            case.expect(404, f"{method} v2/vhosts/${target}")
            continue
        fits_json = not any(isinstance(value, uuid.UUID) for value in (body or {}).get("arguments", {}).values())
        if fits_json and method and target.startswith("/") and " " not in target:
            case.expect(status, f"{method} v2/vhosts/${target}", body)
