"""What this version of Warren does not have is refused with an error that names it, never ignored."""

import pika

import scenario

CLASSIC = {}
INVALID_CLASSIC = {
    "x-expires": 0,
    "x-message-ttl": -1,
    "x-dead-letter-exchange": 5,
    "x-dead-letter-routing-key": "without an exchange",
    "x-max-length": -5,
    "x-max-length-bytes": "5",
    "x-overflow": "drop-tail",
    "x-single-active-consumer": "yes",
    "x-dead-letter-strategy": "twice",
    "x-max-priority": 256,
}
QUORUM_ONLY = {
    "x-delivery-limit": 5,
    "x-delayed-retry-type": "all",
    "x-delayed-retry-min": 1,
    "x-delayed-retry-max": 1,
    "x-consumer-disconnected-timeout": 60_000,
}
CLASSIC_ONLY = {
    "x-max-priority": 5,
    "x-queue-mode": "lazy",
    "x-queue-master-locator": "client-local",
}
REFUSED_QUORUM = CLASSIC_ONLY | {
    "x-member-placement-tag": "",
    "x-expires": 0,
    "x-message-ttl": -1,
    "x-dead-letter-exchange": 5,
    "x-dead-letter-routing-key": "without an exchange",
    "x-dead-letter-strategy": "twice",
    "x-max-length": -5,
    "x-max-length-bytes": "5",
    "x-overflow": "drop-tail",
    "x-single-active-consumer": "yes",
    "x-delayed-retry-type": "some",
    "x-delayed-retry-min": 0,
    "x-delayed-retry-max": -1,
    "x-consumer-disconnected-timeout": -1,
}
STREAM_ONLY = {
    "x-max-age": "1h",
    "x-stream-max-segment-size-bytes": 1_000_000,
    "x-initial-cluster-size": 1,
}
CONSUMER = {
    "x-stream-offset": "first",
    "x-stream-filter": "f",
    "x-stream-match-unfiltered": True,
    "x-priority": "high",
}


def body(run):
    connection = run.connect(0)
    queue_arguments(run, connection)
    consumer_arguments(run, connection)
    exchange_types(run, connection)
    expiration(run, connection)
    other_methods(run)


def refused(run, what, connection, ask, code, named):
    """Checks that it is refused with that code, in words that name it."""
    channel = connection.channel()
    try:
        ask(channel)
        channel.basic_qos()
    except (pika.exceptions.ChannelClosedByBroker, pika.exceptions.ConnectionClosedByBroker) as closed:
        run.equal(f"{what}: code", closed.reply_code, code)
        run.check(f"{what}: the text names it", named in closed.reply_text, closed.reply_text)
        return
    run.check(f"{what} is refused", False, "it was accepted")


def queue_arguments(run, connection):
    classic = INVALID_CLASSIC | QUORUM_ONLY | STREAM_ONLY
    quorum = REFUSED_QUORUM | STREAM_ONLY
    invalid = {"x-queue-type": "bogus", "x-queue-version": 3}
    for base, arguments in ((CLASSIC, classic | invalid | {"x-queue-mode": "busy"}), (scenario.QUORUM, quorum)):
        known = run.name_of(f"known-{base.get('x-queue-type', 'classic')}")
        connection.channel().queue_declare(known, durable=True, arguments=base)
        for name, value in arguments.items():
            for queue in (run.name_of("new"), known):
                what = f"{name} for a {'new' if queue != known else 'known'} queue with {base}"

                def declare(channel, queue=queue, arguments=base | {name: value}):
                    return channel.queue_declare(queue, durable=True, arguments=arguments)

                if queue == known and name in (CLASSIC_ONLY if base else QUORUM_ONLY) | STREAM_ONLY:
                    run.equal(f"{what} is not compared", declare(connection.channel()).method.queue, known)
                else:
                    refused(run, what, connection, declare, 406, name)
    for queue_type in ("undefined", "classic"):
        arguments = {"x-queue-type": queue_type, "x-queue-version": 1}
        declared = connection.channel().queue_declare(run.name_of("old"), durable=True, arguments=arguments)
        run.equal(f"a version 1 queue of type {queue_type}", declared.method.queue, run.name_of("old"))
    for negative in ("x-max-in-memory-length", "x-max-in-memory-bytes"):
        def limit(channel, arguments=scenario.QUORUM | {negative: -1}):
            channel.queue_declare(run.name_of("limit"), durable=True, arguments=arguments)

        refused(run, f"a negative {negative}", connection, limit, 406, negative)


def consumer_arguments(run, connection):
    for base in (CLASSIC, scenario.QUORUM):
        queue = run.name_of("consumed")
        connection.channel().queue_declare(queue, durable=True, arguments=base)
        for name, value in CONSUMER.items():
            def consume(channel, arguments={name: value}):
                channel.basic_consume(queue, lambda *_: None, arguments=arguments)

            refused(run, f"consumer argument {name} with {base}", connection, consume, 406, name)
        connection.channel().queue_delete(queue)


def exchange_types(run, connection):
    for kind in ("x-lvc", "bogus"):
        refused(
            run,
            f"exchange type {kind}",
            connection,
            lambda channel, kind=kind: channel.exchange_declare(run.name_of("exchange"), kind),
            406,
            kind,
        )


def expiration(run, connection):
    queue = run.name_of("expiring")
    connection.channel().queue_declare(queue, durable=True)
    for text in ("10ms", "-1", ""):
        def publish(channel, properties=pika.BasicProperties(expiration=text)):
            channel.basic_publish("", queue, b"x", properties)

        refused(run, f"expiration {text!r}", connection, publish, 406, "expiration")
    left = connection.channel().queue_delete(queue).method.message_count
    run.equal("nothing that was refused is in the queue", left, 0)


def other_methods(run):
    """These end the connection."""
    asks = {
        "a prefetch size": (lambda channel: channel.basic_qos(prefetch_size=5), "prefetch_size"),
    }
    for what, (ask, named) in asks.items():
        refused(run, what, run.connect(0), ask, 540, named)


if __name__ == "__main__":
    scenario.run("refusals", body)
