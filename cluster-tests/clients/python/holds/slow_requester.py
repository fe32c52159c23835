"""A requester that reads 200 kB a second holds up no server, and gets all its direct replies."""

import time

import pika
from scenario import Scenario, collect, get_within, run

REPLY_TO = "amq.rabbitmq.reply-to"
# More replies than fit in the node's account, the window between the nodes and all socket buffers.
REPLIES = 6_000
REPLY_BYTES = 10_000
SLOW_REPLIES = 40


def body(s: Scenario) -> None:
    server = s.connect(1, heartbeat=0).channel()
    server.queue_declare("reports", durable=True)
    requester = s.connect(0, heartbeat=0)
    channel = requester.channel()
    numbers: list[int] = []

    def on_reply(_channel: object, _method: object, _properties: object, reply: bytes) -> None:
        numbers.append(int(reply))
        if len(numbers) < SLOW_REPLIES:
            time.sleep(0.05)

    channel.basic_consume(REPLY_TO, on_reply, auto_ack=True)
    channel.basic_publish("", "reports", b"", pika.BasicProperties(reply_to=REPLY_TO))
    address = get_within(server, "reports", 60, auto_ack=True)[1].reply_to

    # The requester reads nothing until the server is done.
    for number in range(REPLIES):
        server.basic_publish("", address, str(number).encode().ljust(REPLY_BYTES))
    server.queue_declare("reports", passive=True)

    collect(requester, numbers, REPLIES, 60)
    s.check("all replies arrive in order", numbers == list(range(REPLIES)), f"{len(numbers)} arrived")


run("holds/slow_requester.py", body)
