"""The frames that Qpid JMS sends."""

import pytest
from amqp10.case import Case
from amqp10.raw import BODY, SETTLED, UNSETTLED, make, properties, section
from proton import Described, byte, symbol, uint, ulong

COPY, TOPIC = symbol("copy"), symbol("topic")


@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_browsing_leaves_the_messages_in_their_queue(amqp, queue_type):
    source = make("source", address=amqp.queue(messages=5, queue_type=queue_type), distribution=COPY)
    for node, mode in [(0, SETTLED), (1, UNSETTLED)]:
        raw = amqp.raw(node)
        link = raw.receiver(None, credit=2, source=source, mode=mode)
        assert (raw.source.distribution, raw.bodies(link, 2), raw.echo(link).count) == ("copy", [0, 1], 2)
        raw.flow(handle=link, count=2, credit=10, drain=True)
        assert (raw.bodies(link, 3), raw.expect("flow", drain=True).count) == ([2, 3, 4], 12)
        raw.settle(0, 4)

    raw.echo(link, count=12, credit=10)
    amqp.channel.basic_publish("", "q", "5")
    assert raw.bodies(link, 1) == [5]
    got = [amqp.channel.basic_get("q", auto_ack=True) for _ in range(6)]
    assert [(int(body), method.redelivered) for method, _, body in got] == [(number, False) for number in range(6)]
    amqp.channel.queue_delete("q")
    assert raw.condition("detach") in ("resource-deleted", "illegal-state")


def test_browsing_goes_on_through_many_pages(amqp):
    source = make("source", address=amqp.queue(), distribution=COPY)
    for number in range(20):
        amqp.channel.basic_publish("", "q", str(number).ljust(200_000))
    raw = amqp.raw()
    assert raw.bodies(raw.receiver(None, credit=100, source=source), 20) == list(range(20))


def test_each_subscriber_of_a_topic_gets_its_messages(amqp):
    raw = amqp.raw(0)
    links = [raw.receiver(None, credit=1, source=make("source", address="news", capabilities=TOPIC)) for _ in range(2)]
    target = make("target", address="news")
    target.value.append(TOPIC)
    assert raw.publish(raw.sender(None, target=target)).kind == "accepted"
    assert [raw.expect("transfer", handle=link).payload[-4:] for link in links] == [b"body"] * 2

    amqp.queue("news")
    assert (raw.publish(raw.sender(None, target=target)).kind, amqp.depth("news")) == ("accepted", 1)


def test_only_a_plain_topic_accepts_a_message_without_a_route(amqp: Case) -> None:
    raw = amqp.raw()
    for address, outcome in [("news", "accepted"), ("/topic/news", "released"), ("/exchanges/amq.topic/a", "released")]:
        target = make("target", address=address)
        target.value.append(TOPIC)
        assert raw.publish(raw.sender(None, target=target)).kind == outcome


def test_an_anonymous_producer_sends_to_marked_plain_names(amqp: Case) -> None:
    amqp.queue()
    raw = amqp.raw()
    link = raw.sender(None)
    subscriber = raw.receiver(None, credit=1, source=make("source", address="news", capabilities=TOPIC))

    def send(to: str, kind: int) -> str:
        return raw.publish(link, section(0x72, {symbol("x-opt-jms-dest"): byte(kind)}) + properties(to=to) + BODY).kind

    assert [send("q", 0), send("q", 1), send("news", 1), send("unheard", 1)] == ["accepted"] * 4
    assert [send("missing", 0), send("q", 2), send("/exchanges/amq.topic/a", 1)] == ["rejected", "rejected", "released"]
    assert raw.publish(link, properties(to="q") + BODY).kind == "rejected"
    assert (amqp.depth(), raw.expect("transfer", handle=subscriber).payload[-4:]) == (2, b"body")


def test_a_queue_that_jms_creates_is_durable(amqp: Case) -> None:
    raw = amqp.raw()
    raw.sender("existing")
    for name in ["existing", "read"]:
        raw.receiver(None, source=make("source", address=name, capabilities=symbol("queue")))
    target = make("target", address="written")
    target.value.append(symbol("queue"))
    raw.sender(None, target=target)

    listed = amqp.ctl("list_queues", "-s", "-p", amqp.vhost, "name", "durable")
    assert dict(map(str.split, listed.splitlines())) == {"existing": "false", "read": "true", "written": "true"}


def test_a_queue_that_jms_creates_has_the_default_type_unless_that_is_a_stream(amqp: Case) -> None:
    raw = amqp.raw()
    for default in ["quorum", "stream"]:
        amqp.ctl("update_vhost_metadata", amqp.vhost, "--default-queue-type", default)
        raw.receiver(None, source=make("source", address=default, capabilities=symbol("queue")))

    listed = amqp.ctl("list_queues", "-s", "-p", amqp.vhost, "name", "type")
    assert dict(map(str.split, listed.splitlines())) == {"quorum": "quorum", "stream": "classic"}


def test_what_cannot_be_done_is_refused(amqp):
    raw, queue, stream = amqp.raw(), amqp.queue(), amqp.queue("s", queue_type="stream")
    selector = {symbol("jms-selector"): Described(ulong(0x468C00000004), "a = 1")}
    no_local = {symbol("no-local"): Described(symbol("apache.org:no-local-filter:list"), [])}
    for source in [
        make("source", address=queue, filter=selector),
        make("source", address=stream, filter=selector),
        make("source", address="news", capabilities=TOPIC, filter=no_local),
        make("source", address="news", capabilities=TOPIC, durable=2, expiry=symbol("never"), distribution=COPY),
        make("source", address="/topic/news", capabilities=symbol("shared")),
        make("source", dynamic=True, capabilities=symbol("temporary-topic")),
    ]:
        assert raw.refusal(True, None, source=source) == "not-implemented", source
    assert raw.refusal(True, None, source=None) == "invalid-field"

    raw.receiver(None, source=make("source", address="/topic/news", durable=2, expiry=symbol("never")))
    assert (raw.source.durable, raw.source.expiry) == (0, "link-detach")


def test_delays_are_offered_where_they_work(amqp):
    raw = amqp.raw()
    for queue_type, expected in [("quorum", ["DELAYED_DELIVERY"]), ("classic", [])]:
        raw.attach(False, amqp.queue(queue_type, queue_type=queue_type))
        assert list(raw.expect("attach").offered or []) == expected


def test_a_client_id_has_one_connection_in_the_cluster(amqp):
    sole = symbol("sole-connection-for-container")

    def connect(node):
        raw = amqp.socket(node)
        raw.send_login(amqp.vhost, desired=sole)
        return raw, raw.expect_open()

    first, opened = connect(0)
    assert sole in list(opened.offered)
    for node in (0, 1):
        rival, opened = connect(node)
        assert opened.properties["amqp:connection-establishment-failed"]
        assert rival.condition("close") == "invalid-field"

    first.send("close")
    first.expect("close")
    assert sole in list(connect(1)[1].offered)


def test_a_sole_connection_replaces_only_its_own_users(amqp):
    sole = symbol("sole-connection-for-container")
    amqp.ctl("add_user", "stranger", "secret")
    amqp.callback(amqp.ctl, "delete_user", "stranger")
    amqp.permit("stranger")
    queue = amqp.queue(messages=1)

    def connect(node, credentials=b"\0guest\0guest"):
        raw = amqp.socket(node)
        raw.send_login(amqp.vhost, credentials, desired=sole, properties={symbol("sole-connection-enforcement-policy"): uint(1)})
        opened = raw.expect_open()
        assert sole in list(opened.offered) and opened.properties["sole-connection-detection-policy"] == 1
        return raw

    def take(raw):
        raw.begin()
        assert raw.bodies(raw.receiver(queue, credit=1), 1) == [0]
        return raw

    holder = take(connect(0))
    for node in (0, 1):
        assert connect(node, b"\0stranger\0secret").condition("close") == "invalid-field"

    # Each successor gets the message that the replaced connection has left unsettled.
    for node in (0, 1, 0):
        successor = take(connect(node))
        error = holder.expect("close").error
        assert (error.condition, error.info) == ("amqp:resource-locked", {"sole-connection-enforcement": True})
        holder = successor
