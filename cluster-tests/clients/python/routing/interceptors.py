"""What consumers of each protocol see of publishers of each protocol, on a node with all three interceptors."""

import argparse
import time
from queue import SimpleQueue

import paho.mqtt.client as mqtt
import proton
import scenario
from proton.utils import BlockingConnection
from quorum_queue import Queues
from scenario import HOST, Scenario

RECEIVED, SENT, NODE = "x-opt-rabbitmq-received-time", "x-opt-rabbitmq-sent-time", "x-routed-by"
WAIT = 60
# The first and the last millisecond in which each message may have arrived, by its body.
Arrivals = dict[bytes, tuple[int, int]]


def now() -> int:
    return time.time_ns() // 1_000_000


def subscribed(run: Scenario, topic: str, inbox: SimpleQueue) -> mqtt.Client:
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, protocol=mqtt.MQTTv5)
    client.on_connect = lambda *_: client.subscribe(topic, 1)
    client.on_subscribe = lambda *_: inbox.put(None)
    client.on_message = lambda _client, _data, message: inbox.put(message)
    client.connect(HOST, run.options.mqtt)
    client.loop_start()
    inbox.get(timeout=WAIT)
    return client


def publish_all(q: Queues, amqp10: BlockingConnection, client: mqtt.Client, topic: str) -> Arrivals:
    sender = amqp10.create_sender(f"/exchanges/amq.topic/{topic}")
    publishers = {
        "amqp091": lambda text: q.publish(topic, text, "amq.topic"),
        "own": lambda text: q.publish(topic, text, "amq.topic", timestamp=5, headers={"timestamp_in_ms": 7, NODE: "me"}),
        "amqp10": lambda text: sender.send(proton.Message(body=text.encode(), inferred=True)),
        "mqtt": lambda text: client.publish(topic, text, 1).wait_for_publish(WAIT),
    }
    arrivals = {}
    for name, publish in publishers.items():
        # Equal properties, so that a frontend's cache serves the later ones.
        for text in (f"{name} {number}" for number in range(3)):
            before = now()
            publish(text)
            arrivals[text.encode()] = (before, now())
    return arrivals


def is_stamped(run: Scenario, text: bytes) -> bool:
    return run.options.overwrite == "true" or not text.startswith(b"own")


def check_amqp091(run: Scenario, queue: str, arrivals: Arrivals, is_stream: bool) -> None:
    channel, started = run.connect().channel(), now()
    channel.basic_qos(prefetch_count=100)
    deliveries = channel.consume(queue, arguments={"x-stream-offset": "first"} if is_stream else None)
    for _ in arrivals:
        _, properties, text = next(deliveries)
        headers, (first, last) = properties.headers, arrivals[text]
        run.check(f"{text} has the time of sending", started <= headers[SENT] <= now(), headers)
        run.equal("no other headers", set(headers) - {"x-stream-offset"}, {SENT, NODE, "timestamp_in_ms"})
        if not is_stamped(run, text):
            run.equal("own values stay", (properties.timestamp, headers["timestamp_in_ms"], headers[NODE]), (5, 7, "me"))
            continue
        run.check(f"{text} is stamped", first <= headers["timestamp_in_ms"] <= last and headers[NODE] == run.options.node, headers)
        published = 5 if text.startswith(b"own") else None
        run.equal(f"the timestamp of {text}", properties.timestamp, published if is_stream else headers["timestamp_in_ms"] // 1000)


def check_amqp10(run: Scenario, connection: BlockingConnection, queue: str, arrivals: Arrivals) -> None:
    started = now()
    receiver = connection.create_receiver(f"/queues/{queue}")
    for _ in arrivals:
        message = receiver.receive(WAIT)
        text, stamps = bytes(message.body), message.annotations
        run.check(f"{text} has the time of sending", started <= stamps[SENT] <= now(), stamps)
        run.equal("the creation time stays", message.creation_time, 5 if text.startswith(b"own") else 0)
        if is_stamped(run, text):
            run.check(f"{text} is stamped", arrivals[text][0] <= stamps[RECEIVED] <= arrivals[text][1], stamps)
            run.equal("type and node", (type(stamps[RECEIVED]), stamps[NODE]), (proton.timestamp, run.options.node))
        else:
            run.equal("own values stay", (stamps.get(RECEIVED), stamps[NODE]), (None, "me"))


def body(run: Scenario) -> None:
    q, topic, inbox = Queues(run), run.name_of("topic"), SimpleQueue()
    queues = {kind: q.new(kind, {"x-queue-type": kind}) for kind in ("classic", "quorum", "stream")}
    for queue in queues.values():
        q.channel.queue_bind(queue, "amq.topic", topic)
    amqp10 = BlockingConnection(f"amqp://guest:guest@{HOST}:{run.ports[0]}")
    client = subscribed(run, topic, inbox)
    arrivals = publish_all(q, amqp10, client, topic)
    check_amqp091(run, queues["classic"], arrivals, is_stream=False)
    check_amqp091(run, queues["stream"], arrivals, is_stream=True)
    check_amqp10(run, amqp10, queues["quorum"], arrivals)
    for message in (inbox.get(timeout=WAIT) for _ in arrivals):
        own = [("timestamp_in_ms", "7"), (NODE, "me")] if message.payload.startswith(b"own") else []
        run.equal("MQTT shows no stamps", getattr(message.properties, "UserProperty", []), own)
    by_node = q.new("by-node")
    q.channel.queue_bind(by_node, "amq.headers", "", {"x-match": "all-with-x", NODE: run.options.node})
    q.publish("", "routed", "amq.headers")
    run.equal("exchanges see the node", q.drain(by_node), ["routed"])


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mqtt", type=int, required=True, help="the MQTT port")
    parser.add_argument("--node", required=True, help="the node's name")
    parser.add_argument("--overwrite", choices=["true", "false"], required=True, help="as the node is configured")


if __name__ == "__main__":
    scenario.run("interceptors", body, arguments)
