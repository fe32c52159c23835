"""Each kind of destination with stomp.py, and what AMQP clients see of it."""


import pika
from harness.api import UnexpectedStatus

from .case import TIMEOUT, VERSIONS, Case, becomes, equal

DURABLE = {"durable": "true", "auto_delete": "false"}


def test_a_queue_keeps_messages_in_every_version(case: Case) -> None:
    for version in VERSIONS:
        case.client(0, version).send(f"/queue/a%2F{version}", "a", "ü")
        reader = case.client(1, version)
        reader.subscribe(f"/amq/queue/a%2F{version}")
        equal(reader.get().headers["destination"], f"/queue/a%2F{version}")
        equal(reader.bodies(1), "ü")
        assert case.queues()[f"a/{version}"]["durable"]


def test_topics_and_exchanges_route_to_queues_that_end_with_their_subscriptions(case: Case) -> None:
    client = case.client()
    for pattern, destination in [("/topic/a.*", "/topic/a.b"), ("/exchange/amq.direct/k",) * 2, ("/exchange/amq.fanout",) * 2]:
        client.send(destination, "early")
        client.subscribe(pattern, "one")
        client.subscribe(pattern, "two")
        client.send("/topic/other", "other")
        client.send(destination, "x")
        got = {(message.headers["subscription"], message.headers["destination"], message.body) for message in (client.get(), client.get())}
        equal(got, {("one", destination, "x"), ("two", destination, "x")})
        equal({queue["exclusive"] for queue in case.queues().values()}, {True})
        client.call("unsubscribe", "one")
        client.call("unsubscribe", "two")
    becomes(case.queues, {})


def test_http_reads_purges_and_deletes_the_queue_of_a_topic(case: Case) -> None:
    client = case.client()
    client.subscribe("/topic/slow", ack="client", prefetch_count="1")
    client.send("/topic/slow", "held", "read", "purged")
    (name,) = case.queues()
    path = "queues/{}/" + name

    def read() -> list[str]:
        return [got["payload"] for got in case.api("POST", path + "/get", {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"})]

    equal(read(), ["read"])
    case.api("DELETE", path + "/contents")
    equal(read(), [])
    case.api("DELETE", path)
    equal(client.replies.get(timeout=TIMEOUT).headers["message"], "Server cancelled subscription")
    equal(case.queues(), {})


def test_http_cannot_purge_the_queue_of_an_exclusive_subscription(case: Case) -> None:
    client = case.client()
    client.subscribe("/topic/mine", "asked", exclusive="true")
    client.subscribe("/exchange/amq.fanout", "default")
    refusals = []
    for name in case.queues():
        try:
            case.api("DELETE", "queues/{}/" + name + "/contents")
        except UnexpectedStatus as error:
            refusals.append(error.reply.status)
    equal(refusals, [400, 400])


def test_a_durable_subscription_collects_messages_until_it_is_deleted(case: Case) -> None:
    first = case.client()
    first.subscribe("/topic/dur", "1", **DURABLE)
    first.call("unsubscribe", "1")
    first.send("/topic/dur", "a", "b", persistent="true")
    equal([name.startswith("stomp-subscription-") for name in case.queues()], [True])
    second = case.client(1)
    second.subscribe("/topic/dur", "1", **DURABLE)
    equal(second.bodies(2), "ab")
    second.call("unsubscribe", "1", **DURABLE)
    becomes(case.queues, {})


def test_a_durable_subscription_outlasts_its_consumer_unless_it_is_auto_delete(case: Case) -> None:
    first = case.client()
    first.subscribe("/topic/dur", "1", durable="true")
    first.subscribe("/topic/dur", "2", durable="true", auto_delete="true")
    first.close()
    becomes(lambda: [queue["auto_delete"] for queue in case.queues().values()], [False])
    second = case.client(1)
    second.send("/topic/dur", "a", "b")
    second.subscribe("/topic/dur", "1", durable="true")
    equal(second.bodies(2), "ab")


def test_a_durable_subscription_to_an_exchange_outlasts_its_consumer(case: Case) -> None:
    first = case.client()
    first.subscribe("/exchange/amq.direct/k", "1", durable="true")
    first.close()
    second = case.client(1)
    second.send("/exchange/amq.direct/k", "a", "b")
    second.subscribe("/exchange/amq.direct/k", "1", durable="true")
    equal(second.bodies(2), "ab")
    second.call("unsubscribe", "1", durable="true")
    becomes(case.queues, {})


def test_two_users_with_one_durable_id_each_get_every_message(case: Case) -> None:
    other = case.raw(**case.add_user("other"))
    other.call("SUBSCRIBE", destination="/topic/dur", id=1, durable="true")
    client = case.client()
    client.subscribe("/topic/dur", "1", durable="true")
    client.send("/topic/dur", "a", "b", "c", "d")
    equal(client.bodies(4), "abcd")
    equal(len(case.queues()), 2)


def test_a_transient_message_declares_an_ordinary_queue(case: Case) -> None:
    for node, body in enumerate("ab"):
        sender = case.client(node)
        sender.send("/queue/q", body, persistent="false")
        sender.close()
    queue = case.queues()["q"]
    equal((queue["durable"], queue["exclusive"], queue["auto_delete"]), (True, False, False))
    reader = case.client()
    reader.subscribe("/queue/q")
    equal(reader.bodies(2), "ab")


def test_a_frame_that_expects_a_temporary_queue_is_told_the_remedy(case: Case) -> None:
    case.client().send("/queue/q", "a", persistent="false")
    for headers, message in [({}, "resource_locked"), ({"exclusive": "false"}, "precondition_failed")]:
        reader = case.raw()
        reader.send("SUBSCRIBE", destination="/queue/q", id=1, durable="false", **headers)
        assert b"give its first frame the header durable:false" in reader.fails(message).body


def test_queues_with_the_defaults_of_rabbitmq_stay_usable(case: Case) -> None:
    subscription = "stomp-subscription-gEcUF2j2rfrNYilAmbA5tg"
    channel, client = case.channel(), case.client()
    channel.queue_declare(subscription, durable=True, auto_delete=True)
    channel.basic_publish("", subscription, b"a")
    client.subscribe("/topic/dur", "1", durable="true")
    equal(client.bodies(1), "a")

    channel.queue_declare("transient", auto_delete=True)
    client.send("/queue/transient", "b", persistent="false", exclusive="false")
    case.holds("transient", 1)


def test_a_reply_to_a_requester_that_has_left_still_gets_its_receipt(case: Case) -> None:
    server = case.client()
    server.send("/reply-queue/gone", "late")
    server.send("/queue/q", "next")
    case.holds("q", 1)


def test_replies_reach_a_temporary_queue(case: Case) -> None:
    caller, server, channel = case.client(), case.client(), case.channel()
    caller.send("/queue/rpc", "1", "2", reply_to="/temp-queue/t")
    channel.basic_publish("", channel.basic_get("rpc", auto_ack=True)[1].reply_to, b"amqp")
    server.subscribe("/queue/rpc")
    server.send(server.get().headers["reply-to"], "stomp")
    equal(caller.get().headers["subscription"], "/temp-queue/t")
    equal(caller.bodies(1), "stomp")
    caller.close()
    becomes(lambda: list(case.queues()), ["rpc"])


def test_a_direct_reply_reaches_an_amqp_client(case: Case) -> None:
    server, channel, replies = case.client(), case.channel(), []
    server.subscribe("/queue/rpc")
    channel.basic_consume("amq.rabbitmq.reply-to", lambda *delivery: replies.append(delivery[3]), auto_ack=True)
    channel.basic_publish("", "rpc", b"?", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
    server.send(server.get().headers["reply-to"], "!")
    becomes(lambda: channel.connection.process_data_events() or replies, [b"!"])


def test_headers_are_properties_in_both_directions(case: Case) -> None:
    client, channel = case.client(), case.channel()
    same = {"correlation_id": "c", "expiration": "600000", "priority": 3, "timestamp": 12, "type": "t", "user_id": "guest", "app_id": "a"}
    sent = {**same, "content_encoding": "e", "amqp_message_id": "m", "persistent": "true", "odd": "a:b\\\n"}
    client.send("/queue/q", "x", **sent)
    properties = channel.basic_get("q", auto_ack=True)[1]
    equal({name: getattr(properties, name) for name in same}, same)
    equal((properties.message_id, properties.delivery_mode), ("m", 2))
    equal(properties.headers, {"content-length": "1", "odd": sent["odd"], "receipt": "send"})
    properties.headers.update(count=7, table={"a": 1})
    channel.basic_publish("", "q", b"x", properties)
    client.subscribe("/queue/q")
    got = client.get().headers
    equal([got[name.replace("_", "-")] for name in sent], [str(value) for value in sent.values()])
    equal((got["count"], got["table"]), ("7", '{"a":1}'))


def test_headers_are_the_arguments_of_a_queue(case: Case) -> None:
    client = case.client()
    client.subscribe("/queue/dead")
    client.send("/queue/short", "a", x_max_length=1, x_dead_letter_exchange="", x_dead_letter_routing_key="dead")
    client.send("/queue/short", "b")
    equal(client.bodies(1), "a")
    client.subscribe("/topic/t", "named", x_queue_name="named", x_queue_type="quorum", **DURABLE)
    equal(case.queues()["named"]["type"], "quorum")


def test_a_stream_is_read_from_an_offset(case: Case) -> None:
    case.client().send("/queue/log", *"abc", x_queue_type="stream")
    for node, (offset, expected) in enumerate([("first", "abc"), ("offset=1", "bc"), ("timestamp=1", "abc")]):
        reader = case.client(node)
        reader.subscribe("/amq/queue/log", ack="client", prefetch_count=1, x_stream_offset=offset)
        for body in expected:
            message = reader.get()
            equal((message.body, int(message.headers["x-stream-offset"])), (body, "abc".index(body)))
            reader.call("ack", message.headers["ack"])


def test_a_stream_begins_at_its_initial_offset(case: Case) -> None:
    case.client().send("/queue/log", "a", x_queue_type="stream", x_stream_initial_offset=1000)
    reader = case.client()
    reader.subscribe("/amq/queue/log", ack="client", prefetch_count=1, x_stream_offset="first")
    equal(reader.get().headers["x-stream-offset"], "1000")
