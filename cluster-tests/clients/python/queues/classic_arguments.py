"""The arguments of classic queues, used through the queue's own node and through another one."""

import time

import pika
import scenario
from harness.wait import eventually


class Client:
    """Declares on the first node, and publishes and consumes on `node`."""

    def __init__(self, run, node):
        self.run, self.node = run, node
        self.home = run.connect(0).channel()
        self.connection = run.connect(node)
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()

    def name(self, stem):
        return self.run.name_of(f"{stem}-{self.node}")

    def queue(self, stem, dead_to=None, **arguments):
        if dead_to:
            arguments |= {"dead_letter_exchange": "", "dead_letter_routing_key": dead_to}
        table = {"x-" + key.replace("_", "-"): value for key, value in arguments.items()}
        self.home.queue_declare(self.name(stem), durable=True, arguments=table)
        return self.channel.queue_declare(self.name(stem), passive=True).method.queue

    def publish(self, queue, body, **properties):
        try:
            self.channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2, **properties))
        except pika.exceptions.NackError:
            return False
        return True

    def ready(self, queue):
        return self.channel.queue_declare(queue, passive=True).method.message_count

    def get(self, queue, auto_ack=True):
        message = scenario.get_within(self.channel, queue, 30, auto_ack)
        self.run.check(f"a message arrives in {queue}", message)
        return message

    def expect(self, what, queue, bodies, reason=None):
        got = [self.get(queue) for _ in bodies]
        self.run.equal(what, ([body.decode() for _, _, body in got], self.ready(queue)), (list(bodies), 0))
        if reason:
            self.run.equal(f"{what}: reason", {p.headers["x-first-death-reason"] for _, p, _ in got}, {reason})

    def exists(self, queue):
        """Asks by publishing, which renews nothing."""
        try:
            self.channel.basic_publish("", queue, b"", mandatory=True)
        except pika.exceptions.UnroutableError:
            return False
        return True


def message_ttl(c):
    dead = c.queue("expired")
    queue = c.queue("own-ttl", dead)
    c.publish(queue, "a", expiration="3600000")
    c.publish(queue, "b", expiration="1")
    c.expect("a short TTL ends behind a long one", dead, "b", "expired")
    queue = c.queue("queue-ttl", dead, message_ttl=50)
    c.publish(queue, "c", expiration="3600000")
    properties = c.get(dead)[1]
    got = (properties.expiration, properties.headers["x-death"][0]["original-expiration"])
    c.run.equal("the lower TTL counts, and expiration moves into x-death", got, (None, "3600000"))


def length_limits(c):
    dead = c.queue("overflowed")
    for overflow, taken, kept, dropped in (
        ("drop-head", True, "cd", "ab"),
        ("reject-publish", False, "ab", ""),
        ("reject-publish-dlx", False, "ab", "cd"),
    ):
        for limit in ("max_length", "max_length_bytes"):
            queue = c.queue(f"{overflow}-{limit}", dead, overflow=overflow, **{limit: 2})
            c.run.equal(f"{queue}: confirms", [c.publish(queue, body) for body in "abcd"], [True, True, taken, taken])
            c.expect(f"{queue}: kept", queue, kept)
            c.expect(f"{queue}: dead letters", dead, dropped, dropped and "maxlen")
            c.run.check(f"{queue}: takes messages again", c.publish(queue, "e"))


def deaths(c):
    work = c.queue("work", c.name("wait"))
    wait = c.queue("wait", work, message_ttl=1)
    c.publish(work, "retried")
    for _ in range(2):
        c.channel.basic_reject(c.get(work, auto_ack=False)[0].delivery_tag, requeue=False)
    headers = c.get(work)[1].headers
    got = [(death["queue"], death["reason"], death["count"]) for death in headers["x-death"]]
    c.run.equal("a cycle with a reject counts up", got, [(wait, "expired", 2), (work, "rejected", 2)])
    c.run.equal("the first death stays", headers["x-first-death-queue"], work)

    exchange, witness = c.name("round"), c.queue("witness")
    c.home.exchange_declare(exchange, "fanout")
    first = c.queue("first", c.queue("second", message_ttl=1, dead_letter_exchange=exchange), message_ttl=1)
    for queue in (first, witness):
        c.home.queue_bind(queue, exchange)
    for body in "ab":
        c.publish(first, body)
        c.expect("a cycle without a reject ends on re-entry", witness, body)


def dead_letters_outlive_their_queue(c):
    dead = c.queue("heir")
    queue = c.queue("short-lived", dead)
    c.publish(queue, "a")
    c.channel.basic_reject(c.get(queue, auto_ack=False)[0].delivery_tag, requeue=False)
    c.channel.queue_delete(queue)
    c.expect("rejected just before the delete", dead, "a", "rejected")


def priorities(c):
    queue = c.queue("priorities", max_priority=5)
    for body, priority in zip("abcde", (1, 5, 0, 9, None), strict=True):
        c.publish(queue, body, priority=priority)
    c.expect("highest first, capped, by arrival", queue, "bdace")


def single_active_consumer(c):
    queue = c.queue("single", single_active_consumer=True)
    channel = c.connection.channel()
    (tag, first), (_, second), (_, third) = (scenario.consume_within(channel, queue, 0, 0) for _ in range(3))
    for bodies, got in (("abc", first), ("def", second)):
        for body in bodies:
            c.publish(queue, body)
        scenario.collect(c.connection, got, 3, 30)
        channel.basic_cancel(tag)
    got = [b"".join(body for _, _, body in consumer) for consumer in (first, second, third)]
    c.run.equal("one consumer at a time", got, [b"abc", b"def", b""])
    try:
        channel.basic_consume(queue, print, exclusive=True)
        c.run.check("an exclusive consumer is refused", False)
    except pika.exceptions.ChannelClosedByBroker as closed:
        c.run.equal("an exclusive consumer is refused", closed.reply_code, 403)


def consumer_timeout(c):
    queue = c.queue("impatient", consumer_timeout=200)
    c.publish(queue, "a")
    scenario.consume_within(c.run.connect(c.node).channel(), queue, 1, 30)
    c.run.check("what was held too long is requeued", c.get(queue)[0].redelivered)


def queue_expiry(c):
    dead = c.queue("no-heir")
    consumed = c.queue("consumed", dead, expires=3000)
    tag, _ = scenario.consume_within(c.channel, consumed, 0, 0, auto_ack=True)
    declared, polled, unused = (c.queue(stem, dead, expires=3000) for stem in ("declared", "polled", "unused"))
    while c.exists(unused):
        c.ready(declared)
        c.channel.basic_get(polled)
        time.sleep(0.1)
    used = (consumed, declared, polled)
    c.run.equal("queues in use outlive a younger one", [c.exists(queue) for queue in used], [True] * 3)
    c.channel.basic_cancel(tag)
    c.run.check("then they expire", eventually(lambda: not any(map(c.exists, used)), 30))
    c.run.equal("their messages are not dead-lettered", c.ready(dead), 0)


def body(run):
    for node in (0, 1):
        client = Client(run, node)
        message_ttl(client)
        length_limits(client)
        deaths(client)
        dead_letters_outlive_their_queue(client)
        priorities(client)
        single_active_consumer(client)
        consumer_timeout(client)
    queue_expiry(client)


if __name__ == "__main__":
    scenario.run("classic_arguments", body)
