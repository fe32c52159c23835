"""Programs with pika for `warren try --faults`. The argument names one.

Each function gets a new channel after every error, and whether that is not its first.
"""

import contextlib
import os
import sys
import threading
import time

import pika

STARTED = time.monotonic()
PACE = 0.2
# Longer than the drill needs to see that a program with faster work has settled.
BATCH_SECONDS = 7
DIRECT_REPLY = "amq.rabbitmq.reply-to"
REPLY_ADDRESSES = []


def connect():
    return pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"]))


def acknowledge(channel, method, properties, body):
    channel.basic_ack(method.delivery_tag)


def temporary_queue(channel):
    return channel.queue_declare("", exclusive=True).method.queue


def ticks(channel):
    while True:
        yield
        channel.connection.sleep(PACE)


def work_on_own_jobs(channel, handle):
    channel.queue_declare("jobs", durable=True)
    channel.basic_qos(prefetch_count=5)
    channel.basic_consume("jobs", handle)
    for _ in ticks(channel):
        channel.basic_publish("", "jobs", b"job")


def work_in_batches(channel, acknowledges):
    tags = []
    channel.queue_declare("jobs", durable=True)
    channel.basic_consume("jobs", lambda channel, method, properties, body: tags.append(method.delivery_tag))
    began = time.monotonic()
    for _ in ticks(channel):
        channel.basic_publish("", "jobs", b"job")
        if acknowledges and tags and time.monotonic() >= began + BATCH_SECONDS:
            channel.basic_ack(tags[-1], multiple=True)
            tags.clear()
            began = time.monotonic()


def follow_prices(channel, key):
    queue = temporary_queue(channel)
    channel.queue_bind(queue, "amq.topic", key)
    channel.basic_consume(queue, acknowledge)
    for _ in ticks(channel):
        channel.basic_publish("amq.topic", "price.gold", b"1")


def call_own_server(channel, replies, reply_to):
    def serve(channel, method, properties, body):
        channel.basic_publish("", properties.reply_to, b"reply")
        channel.basic_ack(method.delivery_tag)

    channel.queue_declare("requests", durable=True)
    channel.basic_consume("requests", serve)
    channel.basic_consume(replies, acknowledge)
    for _ in ticks(channel):
        channel.basic_publish("", "requests", b"request", pika.BasicProperties(reply_to=reply_to))


def call_with_direct_replies(channel, addresses):
    """The server replies to the first of `addresses`, which it adds each request's address to."""

    def serve(channel, method, properties, body):
        addresses.append(properties.reply_to)
        channel.basic_publish("", addresses[0], b"reply")
        channel.basic_ack(method.delivery_tag)

    channel.queue_declare("requests", durable=True)
    channel.queue_purge("requests")
    channel.basic_consume("requests", serve)
    channel.basic_consume(DIRECT_REPLY, lambda *delivery: None, auto_ack=True)
    for _ in ticks(channel):
        channel.basic_publish("", "requests", b"request", pika.BasicProperties(reply_to=DIRECT_REPLY))


# Correct programs


def binds_a_new_queue(channel, is_back):
    follow_prices(channel, "price.*")


def names_its_new_reply_queue(channel, is_back):
    replies = temporary_queue(channel)
    call_own_server(channel, replies, replies)


def replies_to_the_new_address(channel, is_back):
    call_with_direct_replies(channel, [])


def connects_for_each_poll(channel, is_back):
    channel.queue_declare("jobs", durable=True)
    for _ in ticks(channel):
        channel.basic_publish("", "jobs", b"job")
        with connect() as connection:
            poller = connection.channel()
            if method := poller.basic_get("jobs")[0]:
                poller.basic_ack(method.delivery_tag)


def finishes_its_backlog(channel, is_back):
    """It is slow before the fault, and takes all that is left at once afterwards."""

    def handle(*delivery):
        time.sleep(0 if is_back else PACE)
        acknowledge(*delivery)

    channel.queue_declare("jobs", durable=True)
    for _ in range(0 if is_back else 200):
        channel.basic_publish("", "jobs", b"job")
    channel.basic_qos(prefetch_count=1)
    channel.basic_consume("jobs", handle)
    channel.start_consuming()


def acknowledges_in_batches(channel, is_back):
    work_in_batches(channel, acknowledges=True)


def ends_its_import(channel, is_back):
    """For its first seconds it also fills and reads a second queue."""
    for queue in "jobs", "import":
        channel.queue_declare(queue, durable=True)
    channel.basic_consume("jobs", acknowledge)
    importer = channel.basic_consume("import", acknowledge)
    for _ in ticks(channel):
        channel.basic_publish("", "jobs", b"job")
        if time.monotonic() < STARTED + 8:
            channel.basic_publish("", "import", b"row")
        elif importer in channel.consumer_tags:
            channel.basic_cancel(importer)


# Broken programs

first = {}


def acknowledges_on_its_old_channel(channel, is_back):
    def handle(_, *delivery):
        with contextlib.suppress(pika.exceptions.AMQPError):
            acknowledge(first["channel"], *delivery)

    first.setdefault("channel", channel)
    work_on_own_jobs(channel, handle)


def never_finishes_another_batch(channel, is_back):
    work_in_batches(channel, acknowledges=not is_back)


def requeues_every_job(channel, is_back):
    def requeue(channel, method, properties, body):
        channel.connection.call_later(PACE, lambda: channel.basic_nack(method.delivery_tag))

    work_on_own_jobs(channel, requeue if is_back else acknowledge)


def gets_stuck_soon_after(channel, is_back):
    """Its handler works for the first two seconds on a new connection."""
    connected = time.monotonic()

    def handle(*delivery):
        if not is_back or time.monotonic() < connected + 2:
            acknowledge(*delivery)

    work_on_own_jobs(channel, handle)


def binds_with_another_key(channel, is_back):
    follow_prices(channel, "price" if is_back else "price.*")


def replies_to_the_old_address(channel, is_back):
    call_with_direct_replies(channel, REPLY_ADDRESSES)


def names_its_old_reply_queue(channel, is_back):
    replies = temporary_queue(channel)
    call_own_server(channel, replies, first.setdefault("replies", replies))


# Programs that end, or do nothing


def ends_with_its_work_done(channel, is_back):
    """It finishes soon after the fault, and leaves a note that tells its next start so."""
    if channel.queue_declare("finished", durable=True).method.message_count:
        sys.exit()
    if is_back:
        channel.basic_publish("", "finished", b"")
    gives_up_once_it_is_back(channel, is_back)


def gives_up_once_it_is_back(channel, is_back):
    if is_back:
        channel.connection.call_later(1.5, sys.exit)
    channel.queue_declare("jobs", durable=True)
    channel.basic_consume("jobs", acknowledge)
    channel.start_consuming()


def only_collects_jobs(channel, is_back):
    work_in_batches(channel, acknowledges=False)


def only_holds_a_connection(channel, is_back):
    with contextlib.suppress(pika.exceptions.AMQPError):
        channel.connection.sleep(3600)
    threading.Event().wait()


def main():
    program = globals()[sys.argv[1]]
    is_back = False
    while True:
        try:
            program(connect().channel(), is_back)
        except pika.exceptions.AMQPError:
            is_back = True
            time.sleep(0.5)


if __name__ == "__main__":
    main()
