"""Requests at the edge of what their protocols allow."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest
import wire
from amqp10.raw import Pair, make
from mqtt.raw import PUBCOMP, PUBREC, PUBREL, packet, text
from proton import Described, symbol, ulong
from scenario import get_within

from compat.api import call


def test_a_node_is_checked_by_its_name(case):
    names = [node["name"] for node in json.load(call(case, "GET", "nodes"))] + ["nobody@localhost"]
    assert [call(case, "GET", f"healthchecks/node/{name}").status for name in names] == [200, 200, 404]


def test_no_reply_to_many_filters_exceeds_the_maximum_packet_size(case):
    assert case.raw(MaximumPacketSize=60).subscribe(*["t"] * 55) == [1] * 55
    for kind, options in [(0x82, b"\1"), (0xA2, b"")]:
        raw = case.raw(MaximumPacketSize=60)
        raw.send(packet(kind, b"\0\1\0" + (text("t") + options) * 56))
        raw.closed(0x95)


def test_a_declare_that_races_a_delete_succeeds(amqp):
    def repeat(pair, method):
        return {pair(method, "/queues/q", {} if method == "PUT" else None) for _ in range(30)}

    with ThreadPoolExecutor() as pool:
        statuses = pool.map(repeat, [Pair(amqp.raw(node)) for node in (0, 0, 1, 1)], ["PUT", "DELETE"] * 2)
        assert set().union(*statuses) == {200, 201}


def test_no_reply_exceeds_the_maximum_frame_size(amqp):
    raw, stream = amqp.raw(max_frame=512), amqp.queue(queue_type="stream")
    long_filter = {symbol("sql"): Described(ulong(0x120), f"a = '{'x' * 600}'")}
    for receiver in [True, False]:
        raw.attach(receiver, stream, source=make("source", address=stream, filter=long_filter))
        assert raw.expect("attach").size <= 512
        assert raw.condition("detach") == "frame-size-too-small"
    raw.attach(False, stream, name="x" * 600)
    assert (raw.condition("close"), raw.seen("attach")) == ("frame-size-too-small", [])


def test_a_qos_2_message_that_was_sent_no_longer_expires(case):
    raw, publisher = case.session("c", 0), case.paho()
    raw.subscribe("t", options=2)
    publisher.publish("t", "sent", 2, MessageExpiryInterval=3)
    first = raw.message()
    raw.disconnect()
    publisher.publish("t", "unsent", 2, MessageExpiryInterval=1)
    publisher.publish("t", "last", 1)
    time.sleep(3.2)

    raw = case.session("c", 1)
    assert raw.message() == first._replace(dup=True, properties={"MessageExpiryInterval": 0})
    assert raw.message().payload == b"last"
    raw.ack(PUBREC, first.id)
    raw.expect(PUBREL)
    raw.ack(PUBCOMP, first.id)
    raw.ping()


def test_close_ok_is_awaited_after_broken_arguments(case):
    with wire.Wire(case.port(), timeout=60) as client:
        client.handshake()
        client.open_channel(1)
        client.send(wire.method(1, (50, 10), b"\x00\x00\x20abc"))
        client.expect(wire.CONNECTION_CLOSE)
        # After a broken frame the node would read no more frames, and hang up after three seconds.
        assert not client.reads_end(4)


@pytest.mark.parametrize("subscription", ["t", "$share/g/t"])
def test_large_qos_2_messages_that_expire_wait_for_room_and_are_resent_in_order(case, subscription):
    raw, publisher = case.session("c", 0), case.paho()
    raw.subscribe(subscription, options=2)
    publisher.publish("t", "lasting", 2)
    lasting = raw.message()
    publisher.publish("t", "a" * 200_000, 2, MessageExpiryInterval=3)
    publisher.publish("t", "b" * 200_000, 2, MessageExpiryInterval=600)
    brief = raw.message()
    raw.ping()
    raw.disconnect()
    time.sleep(3.2)

    raw = case.session("c", 1)
    resent = [raw.message(), raw.message()]
    if subscription != "t":
        # A shared subscription promises no order.
        resent.sort(key=lambda message: message.id)
    assert resent == [lasting._replace(dup=True), brief._replace(dup=True, properties={"MessageExpiryInterval": 0})]
    raw.ack(PUBREC, brief.id)
    raw.expect(PUBREL)
    assert raw.message().payload == b"b" * 200_000


def test_a_direct_reply_address_ends_with_its_consumer(amqp):
    amqp.queue()
    client = amqp.pika(0)
    tag = client.basic_consume("amq.rabbitmq.reply-to", print, auto_ack=True)
    client.basic_publish("", "q", b"request", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
    address = get_within(client, "q", 60)[1].reply_to
    servers = [amqp.pika(0), amqp.pika(1)]
    assert [server.queue_declare(address, passive=True).method.consumer_count for server in servers] == [1, 1]

    # The channel's next consumer has another address.
    client.basic_cancel(tag)
    client.basic_consume("amq.rabbitmq.reply-to", print, auto_ack=True)
    for server in servers:
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="404"):
            server.queue_declare(address, passive=True)
