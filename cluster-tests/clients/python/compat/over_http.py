"""What scripts that were written for RabbitMQ read from the HTTP API."""

import json

from gates.clients import HOUR, quorum, send, take
from mqtt.case import becomes, equal

from compat.api import call, change


def test_a_quorum_queue_is_not_empty_while_it_holds_a_message_in_any_state(case):
    quorum(case, messages=1, delayed_retry_type="all", delayed_retry_min=HOUR)
    method = take(case, auto_ack=False)[0]
    equal(call(case, "DELETE", "queues/{}/q?if-empty=true").status, 400)
    case.channel.basic_reject(method.delivery_tag)
    becomes(lambda: case.queues("messages_unacknowledged"), {"q": 0})
    equal(call(case, "DELETE", "queues/{}/q?if-empty=true").status, 400)


def test_a_binary_header_is_shown_in_base64(case):
    case.queue()
    send(case, "m", signature=b"\xff\x01", parts=[b"\xfe", b"text"])
    [got] = json.load(call(case, "POST", "queues/{}/q/get", {"count": 1, "ackmode": "ack_requeue_false"}))
    shown = {"x-signature": "Not UTF-8, base64 is: /wE=", "x-parts": ["Not UTF-8, base64 is: /g==", "text"]}
    equal(got["properties"]["headers"], shown)


def test_a_shovel_is_read_with_its_definition(case):
    uri = f"amqp:///{case.vhost}"
    value = {"src-uri": uri, "src-queue": "a", "dest-uri": uri, "dest-queue": "b"}
    change(case, "PUT", "parameters/shovel/{}/s", {"value": value})
    case.callback(change, case, "DELETE", "parameters/shovel/{}/s")
    becomes(lambda: json.load(call(case, "GET", "shovels/vhost/{}/s")).get("value"), value)


def test_the_cursor_of_a_take_has_only_numbers_that_a_double_holds(case):
    case.queue(messages=1)
    cursor = json.load(call(case, "POST", "queues/{}/q/take", {"count": 1}))["cursor"]
    assert max(cursor.values()) < 2**53, cursor
    equal(json.load(call(case, "POST", "queues/{}/q/take", {"count": 0, "cursor": cursor, "moved": [0]}))["deleted"], 1)


def test_a_binding_with_a_list_is_named_by_a_finding(case):
    for queue, region in [("listed", ["eu", "us"]), ("plain", "eu")]:
        case.queue(queue)
        case.channel.queue_bind(queue, "amq.match", "", {"region": region})
    [reason] = [found["reason"] for found in case.rows("cluster_status")["findings"] if found["problem"] == "list_in_binding"]
    assert f"to 'listed' in vhost '{case.vhost}'" in reason and "plain" not in reason, reason
