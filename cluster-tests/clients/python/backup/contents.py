"""Puts every kind of data into a cluster, and reads it through the protocol that wrote it."""

import asyncio
import datetime
import decimal
import json
import queue
import random
import uuid
from typing import Any

import paho.mqtt.client as mqtt
import pika
import proton
import proton.utils
import pytest
import rstream
from harness.wait import eventually
from mqtt import paho_thread
from scenario import HOST, get_within

from backup.site import HOUR, WAIT, Site

HEADERS = {
    "text": "ü\n",
    "binary": b"\xff\0",
    "large": 2**62 + 1,
    "price": decimal.Decimal("1.50"),
    "time": datetime.datetime(2020, 1, 2, tzinfo=datetime.UTC),
    "nested": {"list": [1, None, True]},
}
ODD_NAME = "../ü /\"q\""
EVENTS = 300


def mixed(site: Site, name: str) -> None:
    """Messages of AMQP 0-9-1 and 1.0 that JSON alone could not carry."""
    bodies = [b"", "Grüße\u2028\n".encode(), b"\xff\0", random.Random(1).randbytes(2_500_000)]
    site.publish(name, bodies, headers=HEADERS, user_id="guest", message_id="m", timestamp=7, content_type="a/b")
    site.publish(name, map(str, range(200)), delivery_mode=1)
    site.publish(name, ["urgent"], priority=9, expiration=str(HOUR), headers={"BCC": ["nobody"]})
    connection = proton.utils.BlockingConnection(f"amqp://guest:guest@{HOST}:{site.scenario.ports[0]}", timeout=WAIT)
    sender = connection.create_sender(f"/queues/{name}")
    for body in (b"data", {"map": [1, 2.5]}):
        sender.send(proton.Message(body=body, inferred=True, durable=True, id=uuid.UUID(int=5), properties={"n": proton.ushort(3)}))
    connection.close()


def fill_queues(site: Site) -> None:
    site.declare("dead", "quorum")
    # The other classic queues have a policy's replicas or their default ones.
    site.keep_one_copy("single", "^(classic|held-local)$")
    site.run("ctl", "set_policy", "mirrors", "^mirrored$", '{"ha-mode": "all"}')
    for name, kind, arguments in [("classic", "classic", {"max_priority": 9}), ("quorum", "quorum", {}), ("mirrored", "classic", {})]:
        site.declare(name, kind, dead_letter_exchange="", dead_letter_routing_key="dead", **arguments)
        site.channel.queue_bind(name, "amq.direct", name)
        site.publish(name, ["rejected"], "amq.direct")
        site.channel.basic_reject(get_within(site.channel, name, WAIT)[0].delivery_tag, requeue=False)
        mixed(site, name)
    site.await_depth("dead", 3)
    for name in (ODD_NAME, "", "paused"):
        site.publish(site.declare(name, "classic"), ["named"])
    site.run("queues", "pause", "paused")
    for name, kind in [("held-local", "classic"), ("held-classic", "classic"), ("held-quorum", "quorum")]:
        site.publish(site.declare(name, kind), "abc")
        assert get_within(site.channel, name, WAIT)
    site.publish(site.declare("groups", "quorum", message_groups=True), "abc", headers={"x-group-id": "g"})


def fill_delayed(site: Site) -> None:
    site.publish(site.declare("delayed", "quorum"), ["due"], headers={"x-opt-delivery-delay": 1000})
    site.publish("delayed", ["later"], headers={"x-opt-delivery-delay": HOUR})
    site.channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    site.channel.queue_bind("delayed", "later")
    site.publish("", ["held"], "later", headers={"x-delay": HOUR})
    site.await_depth("delayed", 1)


def fill_job_queues(site: Site) -> None:
    site.declare("fair", "quorum", message_groups=True, group_concurrency=0)
    for group in ("aaa", "b"):
        site.publish("fair", group, headers={"x-group-id": group})
    site.publish(site.declare("rated", "quorum", delivery_rate=1, delivery_rate_period=HOUR), "abc")
    site.declare("scheduled", "quorum", schedule_ids=True)
    site.publish("scheduled", ["replaced", "waiting"], headers={"x-schedule-id": "order", "x-opt-delivery-delay": HOUR})
    route = {"dead_letter_exchange": "", "dead_letter_routing_key": "rated"}
    site.publish(site.declare("capped", "quorum", max_length=1, overflow="reject-publish-dlx", **route), ["kept"])


def check_job_queues(site: Site) -> None:
    cancellations = [json.loads(site.http("DELETE", "queues/%2F/scheduled/scheduled/order")) for _ in range(2)]
    assert [reply["cancelled"] for reply in cancellations] == [True, False]
    with site.channel.connection.channel() as channel:
        assert [channel.basic_get("fair")[2] for _ in range(3)] == [b"a", b"b", b"a"]
        assert [channel.basic_get("rated", auto_ack=True)[2] for _ in range(2)] == [b"a", None]

        channel.confirm_delivery()
        with pytest.raises(pika.exceptions.NackError):
            channel.basic_publish("", "capped", "refused")
        site.await_depth("rated", 3)
        assert channel.basic_get("capped")[2] == b"kept"


def stream_address(site: Site) -> dict[str, Any]:
    return {"host": HOST, "port": site.nodes[0]["stream"], "username": "guest", "password": "guest"}


async def fill_streams(site: Site) -> None:
    site.declare("trimmed", "stream", max_length_bytes=30_000, stream_max_segment_size_bytes=10_000)
    for number in range(10):
        site.publish("trimmed", [str(number) * 10_000])
    mixed(site, site.declare("stream", "stream"))
    site.declare("unwritten", "stream", stream_initial_offset=500)
    site.declare("events", "stream", stream_initial_offset=10)
    async with rstream.Producer(**stream_address(site)) as producer:
        for number in range(1, EVENTS + 1):
            await producer.send_batch("events", [rstream.RawMessage(b"%d" % number, publishing_id=number)], publisher_name="till")
        await asyncio.to_thread(site.await_depth, "events", EVENTS)
    async with rstream.Producer(**stream_address(site)) as producer:
        await producer.send_sub_entry("events", [rstream.AMQPMessage(body=b"packed")] * 3, rstream.CompressionType.Gzip)
        await asyncio.to_thread(site.await_depth, "events", EVENTS + 3)
        client = await producer.default_client
        await client.store_offset("events", "reader", 41)
        assert await client.query_offset("events", "reader") == 41


def check_unwritten_stream(site: Site) -> None:
    site.publish("unwritten", ["first"])
    with site.channel.connection.channel() as channel:
        channel.basic_qos(prefetch_count=1)
        _, properties, _ = next(channel.consume("unwritten", arguments={"x-stream-offset": "first"}, inactivity_timeout=WAIT))
    assert properties.headers["x-stream-offset"] == 500


async def read_events(site: Site) -> list[tuple[int, int, bytes]]:
    got: asyncio.Queue = asyncio.Queue()
    async with rstream.Consumer(**stream_address(site)) as consumer:
        client = await consumer.default_client
        assert await client.query_offset("events", "reader") == 41
        assert await client.query_publisher_sequence("events", "till") >= EVENTS
        await consumer.subscribe("events", lambda body, context: got.put_nowait((context.offset, context.timestamp, body)))
        return [await got.get() for _ in range(EVENTS + 3)]


class MqttClient:
    def __init__(self, site: Site, name: str, *topics: str, clean: bool = False) -> None:
        self.messages: queue.Queue = queue.Queue()
        replies: queue.Queue = queue.Queue()
        self.client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, clean_session=clean)
        self.client.username_pw_set("guest", "guest")
        self.client.on_message = lambda _client, _data, message: self.messages.put((message.topic, message.payload, message.qos))
        self.client.on_connect = self.client.on_subscribe = lambda _client, _data, reply, *_: replies.put(reply)
        self.client.connect(HOST, site.nodes[0]["mqtt"])
        self.client.loop_start()
        self.resumed: bool = replies.get(timeout=WAIT).session_present
        for topic in topics:
            self.client.subscribe(topic, 2)
            replies.get(timeout=WAIT)

    def publish(self, topic: str, qos: int = 1, retain: bool = False) -> None:
        self.client.publish(topic, topic, qos, retain).wait_for_publish(WAIT)

    def expect(self, *messages: tuple[str, int]) -> None:
        got = [self.messages.get(timeout=WAIT) for _ in messages]
        assert got == [(topic, topic.encode(), qos) for topic, qos in messages], got

    def close(self) -> None:
        paho_thread.disconnect(self.client)


def fill_mqtt(site: Site) -> None:
    MqttClient(site, "sensor", "home/#").close()
    MqttClient(site, "worker", "$share/team/tasks/#").close()
    assert eventually(lambda: not site.rows("list_consumers"), WAIT)
    publisher = MqttClient(site, "publisher", clean=True)
    for topic, qos in [("home/1", 1), ("home/2", 2), ("tasks/1", 1), ("$delayed/3600/home/3", 1)]:
        publisher.publish(topic, qos)
    publisher.publish("state/ü/a.b/c/d/e", retain=True)
    publisher.close()


def check_mqtt(site: Site) -> None:
    sensor, worker, reader = MqttClient(site, "sensor"), MqttClient(site, "worker"), MqttClient(site, "reader", "state/#", clean=True)
    assert sensor.resumed and worker.resumed
    sensor.expect(("home/1", 1), ("home/2", 2))
    assert reader.messages.get(timeout=WAIT)[1].decode() == "state/ü/a.b/c/d/e"
    reader.publish("home/4")
    reader.publish("tasks/2")
    sensor.expect(("home/4", 1))
    worker.expect(("tasks/1", 1), ("tasks/2", 1))
    for client in (sensor, worker, reader):
        client.close()


def fill(site: Site) -> None:
    fill_mqtt(site)
    fill_queues(site)
    fill_delayed(site)
    fill_job_queues(site)
    asyncio.run(fill_streams(site))
    site.run("ctl", "add_vhost", "shop")
    site.run("ctl", "add_user", "app", "app")
    site.run("ctl", "set_permissions", "-p", "shop", "guest", ".*", ".*", ".*")
    site.run("ctl", "set_permissions", "-p", "shop", "app", "", "", ".*")
    site.keep_one_copy("single", "^orders$", "shop", node=1)
    shop = site.connect(1, virtual_host="shop")
    shop.confirm_delivery()
    shop.queue_declare("orders", durable=True)
    shop.basic_publish("", "orders", "order")
