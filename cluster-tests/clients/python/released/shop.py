"""Checks all that the virtual host `shop` holds since 0.2.0, through the protocol that wrote it."""

import queue

import paho.mqtt.client as mqtt
import pika
import rstream
from scenario import HOST, Scenario, consume_within, get_within

APP = {"virtual_host": "shop", "credentials": pika.PlainCredentials("app", "app-secret")}
WAIT = 60


def check_queue(scenario: Scenario, name: str, key: str, order: list[int]) -> list:
    _, got = consume_within(scenario.connect(**APP).channel(), name, len(order), WAIT)
    scenario.equal(f"order of {name}", [properties.message_id for _, properties, _ in got], [str(i) for i in order])
    for i, (method, properties, body) in zip(order, got, strict=True):
        scenario.equal("routing key", method.routing_key, f"{key}.{i}")
        scenario.equal("headers", (properties.headers["n"], properties.headers["t"]), (i, {"ü": [1, "x"]}))
        scenario.equal("priority", properties.priority == 9, i % 10 == 0)
        if (key, i) == ("job", 151):
            scenario.check("the large body", body == b"".join(b"%07d," % n for n in range(1000)) * 400)
        else:
            scenario.check(f"body {i} of {name}", body == f"{i},".encode() * (20_000 if i % 100 == 0 else 1))
    return [method.redelivered for method, _, _ in got]


def by_priority(count: int) -> list[int]:
    return sorted(range(count), key=lambda i: i % 10 != 0)


def test_queues_keep_their_messages(scenario: Scenario, from_data: bool) -> None:
    scenario.check("the delivered message is marked", check_queue(scenario, "orders", "order", by_priority(600))[0] == from_data)
    marked = check_queue(scenario, "jobs", "job", by_priority(200)[5:]) + check_queue(scenario, "copy", "job", list(range(5, 200)))
    scenario.equal("all are marked after a crash", set(marked), {from_data})
    marked = check_queue(scenario, "mail", "job", list(range(5, 200)))
    scenario.equal("only the delivered message is marked after an orderly stop", marked, [from_data] + [False] * 194)


async def test_the_stream_keeps_offsets_and_sequences(scenario: Scenario) -> None:
    address = {"host": HOST, "port": 5552, "username": "app", "password": "app-secret", "vhost": "shop"}
    client = rstream.client.Client(HOST, 5552, frame_max=1 << 20, heartbeat=60)
    await client.start()
    await client.authenticate(address["vhost"], address["username"], address["password"])
    scenario.equal("stored offsets", [await client.query_offset("clicks", f"reader-{n}") for n in (0, 1)], [41, 141])
    scenario.equal("the publisher's last id", await client.query_publisher_sequence("clicks", "till"), 1199)
    await client.close()


def test_the_stream_keeps_its_messages(scenario: Scenario) -> None:
    channel = scenario.connect(**APP).channel()
    channel.basic_qos(prefetch_count=1000)
    got = []
    for _, properties, body in channel.consume("clicks", arguments={"x-stream-offset": "first"}, inactivity_timeout=WAIT):
        got.append((properties.headers["x-stream-offset"], body))
        if len(got) == 200:
            break
    scenario.equal("the stream", got, [(i, body_of(i)) for i in range(200)])


def body_of(i: int) -> bytes:
    return f"{i},".encode() * (20_000 if i % 100 == 0 else 1)


def receive(client_id: str, count: int, topic: str | None = None) -> list[tuple[str, bytes, int]]:
    """Resumes the client's session, or subscribes to `topic` in a clean one."""
    got = queue.Queue()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id, clean_session=topic is not None)
    client.username_pw_set("shop:app", "app-secret")
    client.on_message = lambda _client, _data, message: got.put((message.topic, message.payload, message.qos))
    client.connect(HOST, 1883)
    if topic:
        client.subscribe(topic, 1)
    client.loop_start()
    return [got.get(timeout=WAIT) for _ in range(count)]


def test_mqtt_keeps_sessions_and_retained_messages(scenario: Scenario) -> None:
    # paho hands a QoS 2 message over only at its PUBREL, so the order holds within each QoS.
    session = sorted(receive("sensor", 20), key=lambda message: message[2])
    numbers = [*range(0, 20, 2), *range(1, 20, 2)]
    scenario.equal("the session", session, [(f"home/{i}/temperature", body_of(i), 1 + i % 2) for i in numbers])
    retained = {topic: body for topic, body, _ in receive("reader", 3, "state/#")}
    scenario.equal("retained messages", retained, {"state/kept": body_of(100), "state/changed": b"new", "state/ü/late": b"late"})


def test_the_shared_subscription_has_its_messages(scenario: Scenario) -> None:
    scenario.equal("the shared subscription", [m[:2] for m in receive("worker", 10)], [(f"tasks/{i}", body_of(i)) for i in range(10)])


def test_the_shovel_runs(scenario: Scenario) -> None:
    channel = scenario.connect(**APP).channel()
    channel.basic_publish("", "inbox", b"moved")
    got = [get_within(channel, "outbox", WAIT) for _ in range(3)]
    scenario.check("the shovel logs in with its encrypted password", all(got) and got[2][2] == b"moved")
