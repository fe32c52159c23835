"""Turns each job into one result, in a transaction: worker.py PORTS SOURCE TARGET. It runs until its input ends."""

import os
import random
import sys
import threading
import time

import pika


def work(port: int, source: str, target: str) -> None:
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port)) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=5)
        channel.tx_select()
        for method, _, job in channel.consume(source):
            channel.basic_publish("", target, job + b" pika", pika.BasicProperties(delivery_mode=2))
            channel.basic_ack(method.delivery_tag)
            channel.tx_commit()


def exit_with_parent() -> None:
    sys.stdin.read()
    os._exit(0)


def main(ports: str, source: str, target: str) -> None:
    threading.Thread(target=exit_with_parent, daemon=True).start()
    while True:
        try:
            work(int(random.choice(ports.split(","))), source, target)
        except (pika.exceptions.AMQPError, pika.adapters.utils.connection_workflow.AMQPConnectorException, OSError):
            # An interrupted commit needs no repair: its job comes again only if it has no result.
            time.sleep(0.1)


if __name__ == "__main__":
    main(*sys.argv[1:])
