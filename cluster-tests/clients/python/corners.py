"""Corner cases in which programs rely on what RabbitMQ does. `--peer` runs them against RabbitMQ itself."""

import time

import pika

import scenario
import wire
from wire import Wire

REPLY_TO = "amq.rabbitmq.reply-to"


def body(run):
    connection = run.connect(0)
    passive_declares(run, connection)
    deletes_if_empty(run, connection)
    system_exchanges_stay(run, connection)
    quorum_queues_are_durable_and_shared(run, connection)
    if not run.options.peer:
        topic_keys_with_many_hashes(run, connection)
        content_on_a_channel_that_is_not_open(run)
        goodbye_after_broken_arguments(run)
    heartbeats_each_half_interval(run)


def closes(run, what, connection, ask, code):
    """Checks that it closes the channel with that code, and answers the text."""
    try:
        ask(connection.channel())
    except pika.exceptions.ChannelClosedByBroker as closed:
        run.equal(what, closed.reply_code, code)
        return closed.reply_text
    run.check(what, False, "no error")


def passive_declares(run, connection):
    text = closes(
        run, "a passive declare of no queue", connection, lambda channel: channel.queue_declare("", passive=True), 404
    )
    run.check("a passive declare of no queue says so", "no queue ''" in text, text)

    def after_another(channel):
        channel.queue_declare(run.name_of("another"), exclusive=True)
        channel.queue_declare("", passive=True)

    closes(run, "a passive declare of no queue after another", connection, after_another, 404)
    closes(
        run,
        "a passive declare of the default exchange",
        connection,
        lambda channel: channel.exchange_declare("", passive=True),
        403,
    )
    # Spring AMQP asks so whether the server has direct reply-to, before it consumes.
    declared = connection.channel().queue_declare(REPLY_TO, passive=True).method
    run.equal("direct reply-to is there", (declared.message_count, declared.consumer_count), (0, 1))
    closes(
        run,
        "an address that nobody has",
        connection,
        lambda channel: channel.queue_declare(f"{REPLY_TO}.nobody", passive=True),
        404,
    )


def deletes_if_empty(run, connection):
    """A queue is not empty while a client has one of its messages."""
    queue = run.name_of("empty")
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare(queue, durable=True)
    channel.basic_publish("", queue, b"x")
    closes(run, "if-empty with a message", connection, lambda other: other.queue_delete(queue, if_empty=True), 406)
    delivery = channel.basic_get(queue)[0]
    run.check("the message is there", delivery is not None)
    text = closes(run, "if-empty with a message that a client has", connection, lambda other: other.queue_delete(queue, if_empty=True), 406)
    run.check("the refusal names that message", "1 unacknowledged" in text)
    channel.basic_ack(delivery.delivery_tag)
    run.equal("if-empty once that is acknowledged", channel.queue_delete(queue, if_empty=True).method.message_count, 0)


def system_exchanges_stay(run, connection):
    text = closes(
        run, "deleting amq.direct", connection, lambda channel: channel.exchange_delete("amq.direct"), 403
    )
    run.check("deleting amq.direct says why", "deletion of system exchange 'amq.direct'" in text, text)


def quorum_queues_are_durable_and_shared(run, connection):
    wrong = {
        "non-durable": {},
        "exclusive-owner": {"durable": True, "exclusive": True},
        "auto-delete": {"durable": True, "auto_delete": True},
    }
    for of_what, options in wrong.items():
        queue = run.name_of(of_what)

        def declare(channel, queue=queue, options=options):
            channel.queue_declare(queue, arguments=scenario.QUORUM, **options)

        text = closes(run, f"a quorum queue that is {of_what}", connection, declare, 406)
        run.check("it says which property", f"invalid property '{of_what}' for queue '{queue}'" in text, text)
        closes(run, "nothing is left", connection, lambda other, queue=queue: other.queue_declare(queue, passive=True), 404)


def topic_keys_with_many_hashes(run, connection):
    """Each `#` multiplies the ways in which a key can match: Warren takes two."""
    channel = connection.channel()
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.queue_bind(queue, "amq.topic", "#.a.#")
    text = closes(run, "three '#'", connection, lambda other: other.queue_bind(queue, "amq.topic", "#.a.#.b.#"), 406)
    run.check("three '#' are named", "#.a.#.b.#" in text, text)


def opened(run):
    connection = Wire(run.ports[0])
    connection.handshake()
    return connection


def content_on_a_channel_that_is_not_open(run):
    with opened(run) as connection:
        connection.send(wire.content_header(7, 1))
        run.equal("content on a channel that is not open", connection.read_close()[:2], ("connection", 505))


def goodbye_after_broken_arguments(run):
    """Arguments that end early break no frame: the client's close-ok is understood."""
    with opened(run) as connection:
        connection.open_channel(1)
        connection.send(wire.method(1, (50, 10), b"\x00\x00\x20abc"))
        run.equal("arguments that end early", connection.read_close()[:2], ("connection", 501))
        run.check("the socket closes", connection.reads_end(25))


def heartbeats_each_half_interval(run):
    for consumes in (False, True):
        with Wire(run.ports[0], timeout=60) as connection:
            connected = time.monotonic()
            connection.handshake(heartbeat=2)
            if consumes:
                queue = run.name_of("heartbeats")
                connection.open_channel(1)
                connection.send(wire.queue_declare(1, queue, bits=wire.EXCLUSIVE) + wire.consume(1, queue, no_ack=True))
                connection.expect(wire.QUEUE_DECLARE_OK)
                connection.expect(wire.CONSUME_OK)
            idle = "an idle consumer" if consumes else "an idle connection"
            beats = 0
            while beats < 4:
                kind = connection.read(8)[0]
                run.equal(f"{idle} gets heartbeats", kind, wire.HEARTBEAT)
                connection.send(wire.frame(wire.HEARTBEAT, 0, b""))
                beats += 1
            age = time.monotonic() - connected
            run.check(f"{idle} gets at most one each half interval", age > 3, f"four in {age:.1f} s")


def arguments(parser):
    parser.add_argument("--peer", action="store_true", help="the server is RabbitMQ: skip what it answers in another way")


if __name__ == "__main__":
    scenario.run("corners", body, arguments)
