"""All three features with STOMP, whose header values are always text."""

import stomp
from mqtt.case import Case, equal

from gates.clients import HOUR, bodies, is_withheld, quorum, take


def test_text_headers_delay_deduplicate_and_group(case: Case) -> None:
    quorum(case, message_groups=True, message_deduplication=True)
    connection = stomp.Connection12([("127.0.0.1", case.nodes[0]["stomp"])], vhost=case.vhost)
    connection.connect("guest", "guest", wait=True)
    for body, headers in [
        ("first", {"x-group-id": "g", "x-deduplication-header": "k"}),
        ("duplicate", {"x-deduplication-header": "k"}),
        ("delayed", {"x-opt-delivery-delay": str(HOUR)}),
        ("blocked", {"x-group-id": "g"}),
        ("last", {}),
    ]:
        connection.send("/amq/queue/q", body, headers=headers)
    method, _, first = take(case, auto_ack=False)
    equal([first, *bodies(case, 1)], ["first", "last"])
    case.channel.basic_ack(method.delivery_tag)
    equal(bodies(case, 1), ["blocked"])
    assert is_withheld(case)
    connection.disconnect()
