"""Programs with stomp.py for `warren try --faults`. The argument names one.

Each function returns the queues to subscribe to after a connect, and gets whether that is not the first.
"""

import os
import sys
import time
from urllib.parse import urlparse

import stomp

QUEUES = ["invoices", "orders"]


def subscribes_to_both_queues(is_back):
    return QUEUES


def subscribes_twice_to_one_queue(is_back):
    """Broken, like callbacks that share a loop's variable: the number of consumers is right, but not their queues."""
    return [QUEUES[-1]] * 2 if is_back else QUEUES


class Acknowledger(stomp.ConnectionListener):
    def __init__(self, connection):
        self.connection = connection

    def on_message(self, frame):
        self.connection.ack(frame.headers["ack"])


def work(queues):
    url = urlparse(os.environ["STOMP_URL"])
    connection = stomp.Connection12([(url.hostname, url.port)], vhost="/")
    connection.set_listener("", Acknowledger(connection))
    connection.connect(url.username, url.password, wait=True)
    for number, queue in enumerate(queues):
        connection.subscribe(f"/queue/{queue}", id=str(number), ack="client-individual")
    while True:
        for queue in QUEUES:
            connection.send(f"/queue/{queue}", "job")
        time.sleep(0.2)


def main():
    is_back = False
    while True:
        try:
            work(globals()[sys.argv[1]](is_back))
        except stomp.exception.StompException, OSError:
            is_back = True
            time.sleep(0.5)


if __name__ == "__main__":
    main()
