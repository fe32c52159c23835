"""Programs with paho-mqtt for `warren try --faults`. The argument names one.

Each function subscribes after a connect, and gets whether that is not the first.
"""

import itertools
import os
import sys
import time
from urllib.parse import urlparse

import paho.mqtt.client as mqtt


def subscribes_at_each_connect(client, is_back):
    client.subscribe([("readings/+", 0), ("commands", 1), ("firmware", 1)])


def forgets_a_quiet_topic(client, is_back):
    """Broken: nothing is published to `firmware`, so only the subscription can show its loss."""
    client.subscribe([("readings/+", 0), ("commands", 1)])
    if not is_back:
        client.subscribe("firmware", 1)


def main():
    url = urlparse(os.environ["MQTT_URL"])
    connects = itertools.count()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
    client.username_pw_set(url.username, url.password)
    client.reconnect_delay_set(1, 1)
    client.on_connect = lambda client, *_: globals()[sys.argv[1]](client, next(connects) > 0)
    client.connect(url.hostname, url.port)
    client.loop_start()
    while True:
        client.publish("readings/kitchen", b"21")
        client.publish("commands", b"heat")
        time.sleep(0.2)


if __name__ == "__main__":
    main()
