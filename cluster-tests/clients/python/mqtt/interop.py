"""Other protocols and other clients."""

import json
import subprocess

import pika
import proton
from amqp10.raw import Raw, section

from mqtt.case import Case, equal
from mqtt.raw import TIMEOUT

REQUEST = {"ContentType": "text/plain", "ResponseTopic": "re/é", "CorrelationData": b"\xff\0",
           "UserProperty": [("k", "ü"), ("x-a", "1"), ("k", "again")]}


def test_properties_reach_mqtt_subscribers_unchanged(case: Case) -> None:
    client = case.paho()
    client.subscribe("t", 0)
    client.publish("t", **REQUEST)
    got = client.get().properties
    equal({name: getattr(got, name) for name in REQUEST}, REQUEST)


def test_amqp_0_9_1_answers_a_request(case: Case) -> None:
    case.queue()
    case.channel.queue_bind("q", "amq.topic", "ab.*")
    client, long = case.paho(node=0), "ab/x" + "é" * 200
    client.subscribe("re/+")
    client.publish(long, "ask", **REQUEST)
    method, got, body = next(case.channel.consume("q", inactivity_timeout=TIMEOUT))
    equal((method.routing_key, got.delivery_mode, got.content_type, body), ("ab.x" + "é" * 125, 2, "text/plain", b"ask"))
    equal(got.headers, {"k": "ü", "x-a": "1", "x-reply-to-topic": "re.é", "x-correlation-id": b"\xff\0", "x-mqtt-topic": long})
    reply = pika.BasicProperties(correlation_id="7", delivery_mode=2, headers={"n": 5, "b": True, "list": [1]})
    case.channel.basic_publish("amq.topic", "re.+", "answer", reply)
    message = client.get()
    equal((message.topic, message.qos, message.properties.CorrelationData), ("re/%2B", 1, b"7"))
    equal(message.properties.UserProperty, [("n", "5"), ("b", "true"), ("list", "[1]")])


def test_amqp_1_0_answers_a_request(case: Case) -> None:
    address, client, connection = case.queue(), case.paho(node=0), case.proton()
    case.channel.queue_bind("q", "amq.topic", "t")
    client.subscribe("re/+")
    client.publish("t", "ask", **REQUEST)
    got = connection.create_receiver(address).receive()
    equal((bytes(got.body), bytes(got.correlation_id), got.durable, got.properties), (b"ask", b"\xff\0", True, {"k": "ü"}))
    sender = connection.create_sender(got.reply_to)
    sender.send(proton.Message(b"answer", inferred=True, correlation_id=b"\xff\0", reply_to=got.reply_to, properties={"f": 5.0}))
    sender.send(proton.Message("value"))
    data, value = client.get(), client.get()
    equal((data.payload, data.properties.CorrelationData, data.properties.ResponseTopic), (b"answer", b"\xff\0", "re/é"))
    equal(data.properties.UserProperty, [("f", "5.00000000000000000000e+00")])
    equal((value.payload, value.properties.ContentType), (b"\0Sw\xa1\5value", "message/vnd.rabbitmq.amqp"))


def test_amqp_1_0_data_sections_are_joined_and_sequences_stay_encoded(case: Case) -> None:
    client, amqp = case.paho(), Raw(case.port())
    case.callback(amqp.socket.close)
    amqp.login(case.vhost)
    amqp.begin()
    client.subscribe("t")
    link, sequences = amqp.sender("/exchanges/amq.topic/t"), section(0x76, ["a", True]) * 2
    for body in [section(0x75, b"one") + section(0x75, b"two"), sequences]:
        amqp.publish(link, body)
    got = [(message.payload, getattr(message.properties, "ContentType", None)) for message in [client.get(), client.get()]]
    equal(got, [(b"onetwo", None), (sequences, "message/vnd.rabbitmq.amqp")])


def test_mosquitto_clients_work(case: Case) -> None:
    for qos, version in enumerate(["31", "311", "5"]):
        common = ["-h", "127.0.0.1", "-u", f"{case.vhost}:guest", "-P", "guest", "-V", version, "-q", str(qos), "-t", version]
        subprocess.run(["mosquitto_pub", *common, "-p", str(case.mqtt_port(0)), "-r", "-m", "hi"], check=True, timeout=TIMEOUT)
        equal(subprocess.check_output(["mosquitto_sub", *common, "-p", str(case.mqtt_port(2)), "-C", "1"], timeout=TIMEOUT), b"hi\n")


def test_the_load_generator_works(case: Case) -> None:
    def perf(arguments: str) -> dict[str, float]:
        target = f"--address 127.0.0.1:{case.mqtt_port()} --user {case.vhost}:guest --password guest --json"
        return json.loads(subprocess.check_output([case.nodes[0]["binary"], "perf", *f"{arguments} {target}".split()]))

    report = perf("mqtt --qos 2 --duration 2 --warmup 0 --window 20")
    assert report["received_per_second"] > 0 and report["dropped"] == 0, report
    equal(perf("mqtt-connections --connections 20 --subscribe 0")["connections"], 20)
    fleet = perf("mqtt --fleet 20")
    equal((fleet["devices"], fleet["refused"], fleet["thrown_out"]), (20, 0, 0))


def test_qos_0_deliveries_are_traced(case: Case) -> None:
    case.queue()
    case.channel.queue_bind("q", "amq.rabbitmq.trace", "#")
    case.ctl("trace_on", "-p", case.vhost)
    client = case.paho("c")
    client.subscribe("t", 0)
    client.publish("t")
    traces = case.channel.consume("q", inactivity_timeout=TIMEOUT)
    equal({next(traces)[0].routing_key for _ in range(2)}, {"publish.amq.topic", "deliver.mqtt-subscription-cqos0"})
