"""A node that is held at machine version 3."""

from mqtt.case import Case
from pika.adapters.blocking_connection import BlockingChannel

from gates.clients import refused


def test_declarations_name_the_version_that_they_need(case: Case) -> None:
    for name in ["x-message-deduplication", "x-message-groups"]:
        arguments = {"x-queue-type": "quorum", name: True}
        refused(case, 406, "machine version 4", BlockingChannel.queue_declare, "q", durable=True, arguments=arguments)
    refused(case, 406, "machine version 4", BlockingChannel.exchange_declare, "x", "x-message-deduplication")
    arguments = {"x-queue-type": "quorum", "x-delivery-rate": 5}
    refused(case, 406, "machine version 6", BlockingChannel.queue_declare, "q", durable=True, arguments=arguments)
    raw = case.raw()
    raw.publish("$delayed/1/t", qos=1)
    raw.closed(0x83)
