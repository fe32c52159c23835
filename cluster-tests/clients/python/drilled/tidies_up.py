"""Writes down each signal that it gets, in the file that its argument names.

It goes on after SIGQUIT, as a JVM does. After another signal it needs the broker once more, and then ends.
"""

import os
import signal
import sys
import time

import pika

SIGNALS = {signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP}


def note(line):
    with open(sys.argv[1], "a", encoding="utf-8") as notes:
        print(line, file=notes)


def connect():
    return pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"]))


def main():
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    channel = connect().channel()
    channel.basic_consume(channel.queue_declare("jobs", durable=True).method.queue, print)
    note("ready")
    while (received := signal.sigwait(SIGNALS)) == signal.SIGQUIT:
        note(received.name)
    note(received.name)

    # A second copy of the signal would arrive, and a broker that does not wait would go, within this time.
    time.sleep(1)
    while again := signal.sigtimedwait(SIGNALS, 0):
        note(signal.Signals(again.si_signo).name)
    connect().close()
    note("done")


if __name__ == "__main__":
    main()
