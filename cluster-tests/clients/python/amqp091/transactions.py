"""Transactions on classic and quorum queues. The nodes need `max_transaction_size = 8MiB`."""

import pika
import scenario

PERSISTENT = pika.BasicProperties(delivery_mode=2)


def body(run):
    home, connection = run.connect(0).channel(), run.connect(1)
    for kind in ("classic", "quorum"):
        for case in (publishes, settlements, close_rolls_back, large_commit, too_large, rejected_publish, deleted_queue):
            queue = run.name_of(f"{kind}-{case.__name__}")
            home.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})
            channel = connection.channel()
            channel.tx_select()
            case(run, channel, queue)
    returns(run, connection.channel())
    modes(run, connection)


def publish(channel, queue, *bodies):
    for text in bodies:
        channel.basic_publish("", queue, text, PERSISTENT)


def ready(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def drain(connection, queue):
    with connection.channel() as channel:
        return list(iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None))


def fails(run, text, call):
    try:
        call()
    except pika.exceptions.ChannelClosedByBroker as closed:
        run.check(text, closed.reply_code == 406 and text in closed.reply_text, closed)
    else:
        run.check(text, False, "no error")


def publishes(run, channel, queue):
    publish(channel, queue, b"dropped")
    channel.tx_rollback()
    publish(channel, queue, b"1", b"2")
    channel.tx_select()
    run.equal(f"{queue}: nothing before the commit", ready(channel, queue), 0)
    channel.tx_commit()
    channel.tx_commit()
    run.equal(f"{queue}: committed once", drain(channel.connection, queue), [b"1", b"2"])


def settlements(run, channel, queue):
    publish(channel, queue, b"acked", b"requeued", b"discarded", b"uncommitted")
    channel.tx_commit()
    tags = [channel.basic_get(queue)[0].delivery_tag for _ in range(4)]
    channel.basic_ack(tags[3], multiple=True)
    channel.tx_rollback()
    channel.basic_ack(tags[0])
    channel.basic_nack(tags[1], requeue=True)
    channel.basic_reject(tags[2], requeue=False)
    run.equal(f"{queue}: no requeue before the commit", ready(channel, queue), 0)
    channel.tx_commit()
    run.equal(f"{queue}: requeued", drain(channel.connection, queue), [b"requeued"])
    channel.basic_ack(tags[3])
    fails(run, "unknown delivery tag", lambda: (channel.basic_ack(tags[3]), channel.tx_commit()))
    run.equal(f"{queue}: left over", drain(channel.connection, queue), [b"uncommitted"])


def close_rolls_back(run, channel, queue):
    publish(channel, queue, b"kept")
    channel.tx_commit()
    channel.basic_ack(channel.basic_get(queue)[0].delivery_tag)
    publish(channel, queue, b"dropped")
    channel.close()
    run.equal(f"{queue}: unchanged", drain(channel.connection, queue), [b"kept"])


def large_commit(run, channel, queue):
    """More than a queue takes without back-pressure; together, more than the buffer holds."""
    bodies = [b"%0200000d" % number for number in range(60)]
    for half in (bodies[:30], bodies[30:]):
        publish(channel, queue, *half)
        channel.tx_commit()
    run.check(f"{queue}: complete and in order", drain(channel.connection, queue) == bodies)


def too_large(run, channel, queue):
    fails(run, "max_transaction_size", lambda: (publish(channel, queue, *[bytes(1 << 20)] * 8), channel.tx_commit()))
    run.equal(f"{queue}: nothing arrives", drain(channel.connection, queue), [])


def rejected_publish(run, channel, queue):
    full = f"{queue}-full"
    limit = {"x-queue-type": queue.split("-")[0], "x-max-length": 1, "x-overflow": "reject-publish"}
    with channel.connection.channel() as other:
        other.queue_declare(full, durable=True, arguments=limit)
        publish(other, full, b"1", b"2", b"3")
    publish(channel, queue, b"input")
    channel.tx_commit()
    channel.basic_ack(channel.basic_get(queue)[0].delivery_tag)
    publish(channel, full, b"output")
    fails(run, "partial tx completion", channel.tx_commit)
    run.equal(f"{queue}: the input is not lost", drain(channel.connection, queue), [b"input"])


def deleted_queue(run, channel, queue):
    publish(channel, queue, b"1")
    channel.tx_commit()
    channel.basic_ack(channel.basic_get(queue)[0].delivery_tag)
    returned = collect_returns(channel)
    channel.basic_publish("", queue, b"2", mandatory=True)
    channel.queue_delete(queue)
    channel.tx_commit()
    channel.connection.process_data_events(time_limit=0)
    run.equal(f"{queue}: the message is returned", returned, [b"2"])


def collect_returns(channel):
    returned = []
    channel.add_on_return_callback(lambda _channel, _method, _properties, text: returned.append(text))
    return returned


def returns(run, channel):
    returned = collect_returns(channel)
    channel.tx_select()
    for text, end in ((b"rolled back", channel.tx_rollback), (b"committed", channel.tx_commit)):
        channel.basic_publish("", run.name_of("nowhere"), text, mandatory=True)
        end()
    channel.connection.process_data_events(time_limit=0)
    run.equal("only committed messages are returned", returned, [b"committed"])


def modes(run, connection):
    fails(run, "not transactional", connection.channel().tx_commit)
    fails(run, "not transactional", connection.channel().tx_rollback)
    confirming, transactional = connection.channel(), connection.channel()
    confirming.confirm_delivery()
    fails(run, "from confirm to tx", confirming.tx_select)
    transactional.tx_select()
    fails(run, "from tx to confirm", transactional.confirm_delivery)


if __name__ == "__main__":
    scenario.run("transactions", body)
