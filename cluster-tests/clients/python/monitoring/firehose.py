"""Tracing a virtual host."""

import pika
from amqp10.case import Case, becomes, both_types, equal

from monitoring.tap import Tap


@both_types
def test_publishes_and_deliveries_are_copied_while_tracing_is_on(case: Case) -> None:
    tap, channel, address = Tap(case, case.vhost, "amq.rabbitmq.trace"), case.channel, case.queue()
    channel.queue_bind("q", "amq.direct", "k")
    properties = pika.BasicProperties(app_id="app", headers={"h": 1})
    for command, body in [("trace_off", b"0"), ("trace_on", b"1"), ("trace_off", b"2"), ("trace_on", b"3")]:
        case.ctl(command, "-p", case.vhost, node=0)
        channel.basic_publish("amq.direct", "k", body, properties)
        channel.basic_get("q", auto_ack=True)
    common = {"exchange_name": "amq.direct", "routing_keys": ["k"], "user": "guest", "channel": 1}
    tap.expect("publish.amq.direct", routed_queues=["q"], properties={"app_id": "app", "headers": {"h": 1}}, **common)
    tap.expect("deliver.q", body=b"3", redelivered=0, **common)

    raw = case.raw()
    raw.publish(raw.sender(address))
    raw.message(raw.receiver(address, credit=1))
    tap.expect("deliver.q", body=b"body", node=case.nodes[1]["name"])
    equal([copy["body"] for copy in tap.seen], [b"1", b"1", b"3", b"3", b"body", b"body"])


def test_a_burst_is_traced_completely(case: Case) -> None:
    case.queue(queue_type="quorum")
    case.channel.queue_bind("q", "amq.rabbitmq.trace", "#")
    case.ctl("trace_on", "-p", case.vhost, node=0)
    unconfirmed = case.channel.connection.channel()
    for _ in range(5000):
        unconfirmed.basic_publish("amq.direct", "k", b"")
    becomes(case.depth, 5000)
