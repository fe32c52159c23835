"""Shovels into queues that are full."""

import pika
import pytest
from pika.adapters.blocking_connection import BlockingChannel
from scenario import get_within

from .case import Case, becomes, equal

BODIES = [b"a", b"b", b"c"]


def start_shovel(case: Case, channel: BlockingChannel, destination: dict[str, str]) -> None:
    """Returns once the destination has rejected a message."""
    case.queue("source")
    for body in BODIES:
        channel.basic_publish("", "source", body)
    local = f"amqp:///{case.vhost}"
    case.expect(201, "PUT parameters/shovel/$/s", {"value": {"src-uri": local, "src-queue": "source", "dest-uri": local, **destination}})
    becomes(lambda: [shovel["state"] for shovel in case.get("shovels/$")], ["flow"])


def second_node(case: Case) -> str:
    return f"amqp://guest:guest@127.0.0.1:{case.nodes[1]['amqp']}/{case.vhost}"


def take(channel: BlockingChannel, queue: str, count: int) -> list[bytes]:
    return [get_within(channel, queue, 60, True)[2] for _ in range(count)]


def check_that_refused_messages_wait(case: Case, kind: str, destination: dict[str, str]) -> None:
    case.queue("dead")
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    case.queue("target", arguments={"x-queue-type": kind, "x-max-length": 2, "x-overflow": "reject-publish-dlx", **route})
    channel = case.channel()
    channel.confirm_delivery()
    start_shovel(case, channel, destination)

    # Dead letters keep their order, so one of the shovel's would come first.
    with pytest.raises(pika.exceptions.NackError):
        channel.basic_publish("", "target", b"of a client")
    equal(take(channel, "dead", 1), [b"of a client"])
    equal(take(channel, "target", 3), BODIES)
    case.expect(204, "DELETE parameters/shovel/$/s")


def test_a_quorum_queue_makes_no_dead_letter_for_a_local_shovel(case: Case) -> None:
    check_that_refused_messages_wait(case, "quorum", {"dest-queue": "target"})


@pytest.mark.parametrize("host", ["local", "group"])
def test_a_classic_queue_makes_none_for_a_shovel_with_a_connection(case: Case, host: str) -> None:
    if host == "local":
        case.keep_one_copy("target")
    check_that_refused_messages_wait(case, "classic", {"dest-uri": second_node(case), "dest-queue": "target"})


def test_no_dead_letter_is_made_for_a_shovel_over_amqp_10(case: Case) -> None:
    destination = {"dest-protocol": "amqp10", "dest-uri": second_node(case), "dest-address": "/queues/target"}
    check_that_refused_messages_wait(case, "quorum", destination)


def test_a_retry_leaves_out_the_queues_that_took_the_message(case: Case) -> None:
    case.queue("small", arguments={"x-max-length": 2, "x-overflow": "reject-publish"})
    case.queue("large")
    channel = case.channel()
    for queue in "small", "large":
        channel.queue_bind(queue, "amq.fanout")
    start_shovel(case, channel, {"dest-exchange": "amq.fanout"})

    equal(take(channel, "small", 3), BODIES)
    channel.basic_publish("", "source", b"last")
    equal(take(channel, "large", 4), [*BODIES, b"last"])
    case.expect(204, "DELETE parameters/shovel/$/s")
