"""On nodes with `rabbitmq_compatibility = 4.2`."""

import pika
import pytest
from gates.clients import bodies, quorum, send, take
from mqtt.case import Case, equal
from scenario import collect, consume_within


def test_nacks_use_up_the_delivery_limit_of_each_queue_and_the_count_goes_on(case):
    quorum(case, "dead")
    quorum(case, "second", delivery_limit=1, dead_letter_exchange="", dead_letter_routing_key="dead")
    quorum(case, "first", delivery_limit=1, dead_letter_exchange="", dead_letter_routing_key="second")
    send(case, "poison", "first")
    counts = []
    for queue in ["first", "first", "second", "second", "dead"]:
        method, properties, _ = take(case, queue, auto_ack=False)
        counts.append((properties.headers or {}).get("x-delivery-count"))
        case.channel.basic_nack(method.delivery_tag)
    equal(counts, [None, 1, 2, 3, 4])


def test_a_binding_key_may_have_many_hash_words(case: Case) -> None:
    quorum(case, "work")
    case.channel.queue_bind("work", "amq.topic", "#.a.#.b.#.c.#")
    for key in ["a.c.b", "x.a.a.b.y.c", "a.b.c"]:
        case.channel.basic_publish("amq.topic", key, key)
    equal(bodies(case, 2, "work"), ["x.a.a.b.y.c", "a.b.c"])


def test_recovers_use_up_the_delivery_limit(case):
    quorum(case, "dead")
    quorum(case, "work", delivery_limit=0, dead_letter_exchange="", dead_letter_routing_key="dead")
    send(case, "poison", "work")
    take(case, "work", auto_ack=False)
    case.channel.basic_recover(requeue=True)
    equal(take(case, "dead")[1].headers["x-first-death-reason"], "delivery_limit")


@pytest.mark.parametrize(("limit", "order"), [(-1, ["good", "poison"]), (20, ["poison", "good"])])
def test_a_requeue_goes_to_the_back_of_a_queue_without_a_delivery_limit(case, limit, order):
    quorum(case, "work", delivery_limit=limit)
    send(case, "poison", "work")
    send(case, "good", "work")
    case.channel.basic_nack(take(case, "work", auto_ack=False)[0].delivery_tag)
    equal(bodies(case, 2, "work"), order)


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_consumer_timeout_closes_the_channel(case):
    case.queue(messages=1, consumer_timeout=100)
    channel = case.pika(1)
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="406"):
        # A slow client reads the close together with the reply to this.
        channel.basic_consume("q", lambda *_: None)
        channel.start_consuming()


def test_a_prefetch_for_each_consumer_ends_the_shared_one(case):
    case.queue(messages=3, queue_type="classic")
    channel = case.pika(1)
    channel.basic_qos(prefetch_count=1, global_qos=True)
    _, got = consume_within(channel, "q", 1, 60)
    channel.basic_qos(prefetch_count=5)
    collect(channel.connection, got, 3, 60)
    equal(len(got), 3)
