"""What the list of problems says of delayed messages, and of a virtual host's predecessor."""

import time

import pika

from .case import Case, becomes, equal, has


def dropped_keys(case: Case) -> dict[str, list[str]]:
    return {found["name"]: found["routing_keys"] for found in case.get("attention/$") if found["problem"] == "unroutable"}


def test_a_key_without_a_binding_is_reported_behind_a_delay(case: Case) -> None:
    case.expect(201, "PUT exchanges/$/timer", {"type": "x-delayed-message", "arguments": {"x-delayed-type": "topic"}})
    case.queue("invoices")
    channel = case.channel()
    channel.queue_bind("invoices", "timer", "invoice.*")
    headers = {"x-delay": 1}

    def explain(key: str) -> dict:
        return case.expect(200, "POST exchanges/$/timer/explain", {"routing_key": key, "headers": headers})

    has(explain("invoice.due"), routed=True, summary="The message reaches queue 'invoices'.")
    has(explain("invoices.due"), routed=False)
    channel.basic_publish("timer", "invoices.due", b"", pika.BasicProperties(headers=headers))
    becomes(lambda: dropped_keys(case), {"timer": ["invoices.due"]})


def test_a_new_virtual_host_has_no_keys_of_its_predecessor(case: Case) -> None:
    channel = case.channel(1)
    channel.basic_publish("amq.direct", "customer.4711", b"")
    becomes(lambda: dropped_keys(case), {"amq.direct": ["customer.4711"]})
    channel.connection.close()

    case.on(1).expect(204, "DELETE vhosts/$")
    case.expect(201, "PUT vhosts/$")
    equal(dropped_keys(case), {})


def test_an_age_leaves_out_the_delay(case: Case) -> None:
    case.queue("due", "quorum")
    sent_at = time.monotonic()
    case.publish("due", headers={"x-opt-delivery-delay": 2000})
    becomes(lambda: case.get("queues/$/due").get("oldest_message_age") is None, False)

    # One of the two seconds allows for the difference between the clocks.
    assert case.get("queues/$/due")["oldest_message_age"] < time.monotonic() - sent_at - 1
