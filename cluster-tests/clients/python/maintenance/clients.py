"""The client libraries of the five protocols behind one blocking interface. None of them reconnects by itself."""

import asyncio
import logging
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, Queue

import paho.mqtt.client as paho
import pika
import proton
import rstream.client
import stomp
from mqtt.raw import properties
from paho.mqtt.packettypes import PacketTypes
from proton.reactor import Filter
from proton.utils import BlockingConnection, SendException
from rstream import schema
from scenario import HOST

from maintenance.cluster import TIMEOUT, Vhost

# Seconds for which `receive` waits.
POLL = 0.5
PREFETCH = 10

# The libraries would log each expected disconnect, and bury the faults.
for library in "pika", "proton", "rstream", "stomp.py":
    logging.getLogger(library).setLevel(logging.CRITICAL)


class Rejected(Exception):
    """A queue has refused a publish, and the connection is still open."""


class Client(ABC):
    """One connection, which is made from a virtual host and a node's index.

    A method raises an exception if the broker has ended the connection or its subscription.
    """

    # Whether `publish` waits until the queue has the message.
    confirms = True

    @abstractmethod
    def publish(self, queue: str, body: str) -> None:
        """Sends a message, which is persistent except with MQTT's QoS 0."""

    @abstractmethod
    def subscribe(self, queue: str, stream: bool = False) -> None:
        """Starts the connection's only consumer. A stream is read from its beginning."""

    @abstractmethod
    def receive(self) -> str | None:
        """The next delivery's body, if one arrives soon."""

    @abstractmethod
    def ack(self) -> None:
        """Acknowledges the latest delivery."""

    @abstractmethod
    def close(self) -> None:
        """Ends the connection."""


class Amqp091(Client):
    def __init__(self, vhost: Vhost, node: int) -> None:
        self.connection = vhost.connect(node)
        self.channel = self.connection.channel()
        self.inbox = deque()
        if self.confirms:
            self.channel.confirm_delivery()

    def publish(self, queue: str, body: str, reply_to: str | None = None) -> None:
        try:
            self.channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2, reply_to=reply_to))
        except pika.exceptions.NackError as error:
            raise Rejected("basic.nack") from error

    def subscribe(self, queue: str, stream: bool = False, auto_ack: bool = False) -> None:
        self.channel.basic_qos(prefetch_count=PREFETCH)
        arguments = {"x-stream-offset": "first"} if stream else None
        self.channel.basic_consume(queue, lambda _, *delivery: self.inbox.append(delivery), auto_ack, arguments=arguments)

    def receive(self) -> str | None:
        if not self.inbox:
            self.connection.process_data_events(POLL)
        if not self.channel.consumer_tags:
            raise ConnectionError("the consumer was cancelled")
        if not self.inbox:
            return None
        self.delivery, self.properties, body = self.inbox.popleft()
        return body.decode()

    def ack(self) -> None:
        self.channel.basic_ack(self.delivery.delivery_tag)

    def reject(self) -> None:
        self.channel.basic_reject(self.delivery.delivery_tag, requeue=False)

    def close(self) -> None:
        with suppress(pika.exceptions.AMQPError):
            self.connection.close()


class Amqp091Unconfirmed(Amqp091):
    confirms = False


class Amqp091Transacted(Amqp091Unconfirmed):
    def __init__(self, vhost: Vhost, node: int) -> None:
        super().__init__(vhost, node)
        self.channel.tx_select()

    def commit(self, queues: list[str], body: str) -> None:
        """Publishes to the queues and acknowledges the latest delivery, in one transaction."""
        for queue in queues:
            self.publish(queue, body)
        self.ack()
        try:
            self.channel.tx_commit()
        except pika.exceptions.ChannelClosedByBroker as error:
            if "partial tx completion" in error.reply_text:
                raise Rejected(error.reply_text) from error
            raise


class Amqp10(Client):
    def __init__(self, vhost: Vhost, node: int) -> None:
        url = f"amqp://guest:guest@{HOST}:{vhost.nodes[node].amqp}"
        self.connection = BlockingConnection(url, TIMEOUT, virtual_host=f"vhost:{vhost.name}", allowed_mechs="PLAIN")
        self.senders = {}

    def publish(self, queue: str, body: str) -> None:
        if queue not in self.senders:
            self.senders[queue] = self.connection.create_sender(f"/queues/{queue}")
        try:
            self.senders[queue].send(proton.Message(body, durable=True))
        except SendException as error:
            raise Rejected(error.state) from error

    def subscribe(self, queue: str, stream: bool = False) -> None:
        offset = proton.symbol("rabbitmq:stream-offset-spec")
        options = Filter({offset: proton.Described(offset, "first")}) if stream else None
        self.receiver = self.connection.create_receiver(f"/queues/{queue}", PREFETCH, options=options)

    def receive(self) -> str | None:
        with suppress(proton.Timeout):
            return self.receiver.receive(POLL).body
        return None

    def ack(self) -> None:
        self.receiver.accept()

    def close(self) -> None:
        with suppress(proton.ProtonException):
            self.connection.close()


class Stomp(Client, stomp.ConnectionListener):
    def __init__(self, vhost: Vhost, node: int) -> None:
        # The library's thread puts frames into these queues. It puts a failure into both.
        self.replies = Queue()
        self.inbox = Queue()
        self.on_connected = self.on_receipt = self.replies.put
        self.on_message = self.inbox.put
        self.connection = stomp.Connection12([(HOST, vhost.nodes[node].stomp)], vhost=vhost.name, reconnect_attempts_max=1)
        self.connection.set_listener("", self)
        self.connection.connect("guest", "guest")
        self.take(self.replies)

    def on_error(self, frame: stomp.utils.Frame) -> None:
        self.fail(ConnectionError(f"{frame.headers['message']}: {frame.body}"))

    def on_disconnected(self) -> None:
        self.fail(ConnectionError("the socket was closed"))

    def fail(self, error: Exception) -> None:
        self.replies.put(error)
        self.inbox.put(error)

    @staticmethod
    def take(frames: Queue, seconds: float = TIMEOUT) -> stomp.utils.Frame:
        frame = frames.get(timeout=seconds)
        if isinstance(frame, Exception):
            raise frame
        return frame

    def publish(self, queue: str, body: str) -> None:
        self.connection.send(f"/amq/queue/{queue}", body, persistent="true", receipt="send")
        self.take(self.replies)

    def subscribe(self, queue: str, stream: bool = False) -> None:
        headers = {"prefetch-count": PREFETCH} | ({"x-stream-offset": "first"} if stream else {})
        self.connection.subscribe(f"/amq/queue/{queue}", "only", "client-individual", headers, receipt="subscribe")
        self.take(self.replies)

    def receive(self) -> str | None:
        with suppress(Empty):
            self.delivery = self.take(self.inbox, POLL)
            return self.delivery.body
        return None

    def ack(self) -> None:
        self.connection.ack(self.delivery.headers["ack"])

    def commit(self, queues: list[str], body: str) -> None:
        """Publishes to the queues and acknowledges the latest delivery, in one transaction."""
        transaction = self.connection.begin()
        for queue in queues:
            self.connection.send(f"/amq/queue/{queue}", body, persistent="true", transaction=transaction)
        self.connection.ack(self.delivery.headers["ack"], transaction)
        self.connection.commit(transaction, receipt="commit")
        self.take(self.replies)

    def close(self) -> None:
        self.connection.transport.disconnect_socket()


def mqtt_session(client_id: str = "", version: int = paho.MQTTv5) -> paho.Client:
    """The client's side of a session. It remembers unfinished QoS 2 deliveries from one connection to the next."""
    return paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, userdata=deque(), protocol=version)


class Mqtt(Client):
    """Takes topics in place of queues. Without `stored`, the session ends with the connection."""

    def __init__(self, vhost: Vhost, node: int, qos: int = 1, stored: paho.Client | None = None, version: int = paho.MQTTv5) -> None:
        self.qos = qos
        self.confirms = qos > 0
        self.replies = deque()
        self.client = client = stored or mqtt_session(version=version)
        # paho acknowledges on arrival, so the inbox has to outlast the connection.
        self.inbox = client.user_data_get()
        client.on_message = lambda _c, inbox, message: inbox.append(message.payload.decode())
        client.on_connect = client.on_publish = client.on_subscribe = lambda _c, _u, _id, reason, _p: self.replies.append(reason)
        client.username_pw_set(f"{vhost.name}:guest", "guest")

        expiry = properties(PacketTypes.CONNECT, SessionExpiryInterval=3600 if stored else 0)
        options = {"clean_start": not stored, "properties": expiry} if version == paho.MQTTv5 else {}
        client.connect(HOST, vhost.nodes[node].mqtt, keepalive=3600, **options)
        if (reason := self.reply()).is_failure:
            raise ConnectionRefusedError(str(reason))

    def serve(self, until: deque, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while not until and time.monotonic() < deadline:
            if (status := self.client.loop(POLL)) and not until:
                raise ConnectionError(paho.error_string(status))
        return bool(until)

    def reply(self) -> object:
        if not self.serve(self.replies, TIMEOUT):
            raise TimeoutError("no reply")
        return self.replies.popleft()

    def publish(self, queue: str, body: str) -> None:
        self.client.publish(queue, body, self.qos)
        if (reason := self.reply()).is_failure:
            raise Rejected(str(reason))

    def subscribe(self, queue: str, stream: bool = False) -> None:
        self.client.subscribe(queue, self.qos)
        if (reason := self.reply()[0]).is_failure:
            raise ConnectionRefusedError(str(reason))

    def receive(self) -> str | None:
        return self.inbox.popleft() if self.serve(self.inbox, POLL) else None

    def ack(self) -> None:
        """paho has already acknowledged the message."""

    def close(self) -> None:
        self.client.disconnect()


class Stream(Client):
    """Uses rstream's single connection, because its producers and consumers choose their nodes and hide disconnects."""

    def __init__(self, vhost: Vhost, node: int) -> None:
        self.runner = asyncio.Runner()
        self.replies = deque()
        self.inbox = deque()
        self.published = 0
        port = vhost.nodes[node].stream
        self.client = rstream.client.Client(HOST, port, frame_max=1 << 20, heartbeat=0, connection_closed_handler=lambda _: None)
        self.runner.run(self.client.start())
        self.runner.run(self.client.authenticate(vhost.name, "guest", "guest"))
        self.client.add_handler(schema.PublishConfirm, self.replies.append)
        self.client.add_handler(schema.PublishError, self.replies.append)

    def serve(self, until: deque, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while not until and time.monotonic() < deadline:
            if not self.client.is_connection_alive():
                raise ConnectionError("the socket was closed")
            self.runner.run(asyncio.sleep(0.05))
        return bool(until)

    def publish(self, queue: str, body: str) -> None:
        if not self.published:
            self.runner.run(self.client.declare_publisher(queue, None, 0))
        self.published += 1
        self.runner.run(self.client.send_publish_frame(schema.Publish(0, [schema.Message(self.published, None, body.encode())])))
        if not self.serve(self.replies, TIMEOUT):
            raise TimeoutError("no confirm")
        if isinstance(reply := self.replies.popleft(), schema.PublishError):
            raise Rejected(reply)

    def subscribe(self, queue: str, stream: bool = True) -> None:
        self.client.add_handler(schema.Deliver, self.on_chunk, "0")
        self.runner.run(self.client.run_queue_listener_task(0, self.on_chunk))
        self.runner.run(self.client.subscribe(queue, 0))

    async def on_chunk(self, chunk: schema.Deliver) -> None:
        self.inbox.extend(chunk.get_messages())
        await self.client.credit(0, 1)

    def receive(self) -> str | None:
        return self.inbox.popleft().decode() if self.serve(self.inbox, POLL) else None

    def ack(self) -> None:
        """The protocol has no acknowledgements."""

    def close(self) -> None:
        with self.runner, suppress(OSError):
            self.runner.run(self.client.close())


Connect = Callable[[Vhost, int], Client]
