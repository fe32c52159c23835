"""Checks every message of the fixture in data/warren-820713d, and leaves all of them in their queue."""

import pika
from harness.wait import eventually
from scenario import consume_within, run

COUNT = 600


def main(s):
    channel = s.connect(virtual_host="shop", credentials=pika.PlainCredentials("app", "app-secret")).channel()
    s.check("all are ready", eventually(lambda: channel.queue_declare("orders", True).method.message_count == COUNT, 90))
    _, got = consume_within(channel, "orders", COUNT, 60)
    order = sorted(range(COUNT), key=lambda i: i % 10 != 0)
    s.equal("order", [properties.message_id for _, properties, _ in got], [str(i) for i in order])
    for position, (method, properties, body) in enumerate(got):
        i = order[position]
        s.equal("routing key", method.routing_key, f"order.{i}")
        s.equal("redelivered", method.redelivered, position < s.options.redelivered)
        s.equal("headers", (properties.headers["n"], properties.headers["t"]), (i, {"ü": [1, "x"]}))
        s.equal("priority", properties.priority == 9, i % 10 == 0)
        s.check(f"body {i}", body == f"{i},".encode() * (20_000 if i % 100 == 0 else 1))


run("released_data", main, lambda parser: parser.add_argument("--redelivered", type=int, required=True))
