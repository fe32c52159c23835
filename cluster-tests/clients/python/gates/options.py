"""Fair groups, the delivery rate, schedule ids and reject-publish-dlx. Node 0 leads the queues."""

import json

import pika
import pytest
import stomp
from harness.api import expect
from harness.ctl import run_ctl
from mqtt.case import Case, becomes, equal
from pika.adapters.blocking_connection import BlockingChannel
from proton import Message

from gates.clients import HOUR, bodies, http, is_withheld, quorum, refused, send, take


def cancel_over_http(case, path):
    return expect(case.nodes[-1]["http"], "DELETE", path.format(case.vhost)).json()["cancelled"]


def cancel_by_command(case, queue, schedule_id):
    return run_ctl(case.nodes[-1]["ctl"], "cancel_scheduled", "-p", case.vhost, queue, schedule_id, tool="queues").stdout


def test_groups_take_turns_and_the_largest_are_listed(case: Case) -> None:
    sender = case.proton().create_sender(quorum(case, message_groups=True, group_concurrency=2))
    for number in range(4):
        send(case, f"a{number}", group_id="a")
    for number in range(2):
        sender.send(Message(f"b{number}".encode(), inferred=True, group_id="b"))
    equal(http(case, "queues/{}/q/groups"), [{"group": "a", "messages": 4}, {"group": "b", "messages": 2}])
    equal([take(case, auto_ack=False)[2] for _ in range(4)], ["a0", "b0", "a1", "b1"])
    assert is_withheld(case)


def test_a_policy_changes_the_rate_of_a_running_queue(case: Case) -> None:
    def set_rate(period):
        definition = json.dumps({"delivery-rate": 1, "delivery-rate-period": period})
        case.ctl("set_policy", "-p", case.vhost, "rate", "^q$", definition, node=0)

    set_rate(HOUR)
    quorum(case, delivery_rate=50)
    for body in "abcd":
        send(case, body)
    deliveries = case.pika(2).consume("q", auto_ack=True, inactivity_timeout=60)
    equal(next(deliveries)[2], b"a")
    equal(case.depth(), 3)
    set_rate(1)
    equal([next(deliveries)[2] for _ in range(3)], [b"b", b"c", b"d"])


def test_every_protocol_cancels_and_replaces_in_a_full_queue(case: Case) -> None:
    sender = case.proton().create_sender(quorum(case, schedule_ids=True, max_length=6, overflow="reject-publish"))
    case.channel.queue_bind("q", "amq.topic", "t")
    for number in range(6):
        send(case, "old", schedule_id=number, opt_delivery_delay=HOUR)
    for schedule_id in ["new", "x" * 256]:
        with pytest.raises(pika.exceptions.NackError):
            send(case, "refused", schedule_id=schedule_id, opt_delivery_delay=HOUR)

    send(case, "replaced", schedule_id="0", opt_delivery_delay=1)
    sender.send(Message(b"", inferred=True, annotations={"x-schedule-cancel": "1"}))
    case.paho().publish("t", "", UserProperty=("x-schedule-cancel", "2"))
    connection = stomp.Connection12([("127.0.0.1", case.nodes[0]["stomp"])], vhost=case.vhost)
    connection.connect("guest", "guest", wait=True)
    connection.send("/amq/queue/q", "", headers={"x-schedule-cancel": "3"})
    equal([cancel_over_http(case, "queues/{}/q/scheduled/4") for _ in range(2)], [True, False])
    equal([cancel_by_command(case, "q", "5")[:8] for _ in range(2)], ["Cancelle", "Too late"])
    equal(bodies(case, 1), ["replaced"])
    becomes(lambda: case.queues("messages"), {"q": 0})
    connection.disconnect()


def test_a_delayed_exchange_cancels_and_a_queue_that_has_not_opted_in_does_not(case: Case) -> None:
    arguments = {"x-delayed-type": "direct", "x-schedule-ids": True}
    case.channel.exchange_declare("later", "x-delayed-message", durable=True, arguments=arguments)
    quorum(case)
    case.channel.queue_bind("q", "later", "q")
    for schedule_id in "abc":
        send(case, "old", "q", "later", schedule_id=schedule_id, delay=HOUR)
    send(case, "cancellation", "q", "later", schedule_cancel="a")
    assert cancel_over_http(case, "exchanges/{}/later/scheduled/b")
    send(case, "ordinary", schedule_cancel="c")
    send(case, "replaced", "q", "later", schedule_id="c", delay=1)
    equal(bodies(case, 2), ["ordinary", "replaced"])
    equal(case.queues("messages_delayed"), {"q": 0, "amq.delayed.later": 0})
    refused(case, 406, "x-delayed-message", BlockingChannel.exchange_declare, "x", "direct", arguments=arguments)


def test_a_full_queue_dead_letters_what_it_refuses_and_a_dead_letter_cancels_nothing(case: Case) -> None:
    quorum(case, "dead", schedule_ids=True)
    send(case, "waiting", "dead", schedule_id="w", opt_delivery_delay=HOUR)
    quorum(case, max_length=1, overflow="reject-publish-dlx", dead_letter_exchange="", dead_letter_routing_key="dead")
    send(case, "kept")
    with pytest.raises(pika.exceptions.NackError):
        send(case, "surplus", schedule_cancel="w")
    equal([*bodies(case, 1), *bodies(case, 1, "dead")], ["kept", "surplus"])
    assert cancel_over_http(case, "queues/{}/dead/scheduled/w")
