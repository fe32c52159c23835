"""The table. A row makes `count` objects, each with `padding` where it can carry some, and yields the name of each step."""

import os
import socket
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import NamedTuple

from amqp10 import raw as amqp10
from harness import wait
from harness.api import UnexpectedStatus
from mqtt import raw as mqtt
from paho.mqtt.packettypes import PacketTypes
from pika import spec
from proton import symbol
from streams import frames as stream

from . import stomp_rows
from .amqp import Amqp, message, method, send_in_background
from .node import Node, Refused, report

Steps = Iterator[str]
QUOTA_EXCEEDED = 0x97
AMQP10_HEARTBEAT = struct.pack(">IBBH", 8, 2, 0, 0)
LARGE = 64 << 10
# Updates of retained messages may write so many times their payloads.
MAX_WRITE_RATIO = 5
# The metadata takes a snapshot in every third or fourth round of updates, which costs almost as much as a round.
# The ratio is taken over several snapshots, so that it hardly depends on where the first one falls.
UPDATE_ROUNDS = 12


def padded(padding: str) -> dict[str, str]:
    return {"padding": padding} if padding else {}


def until(condition: Callable[[], bool]) -> None:
    wait.until(condition, seconds=120, every=0.2)


def queues(kind: str, node: Node, count: int, padding: str) -> Steps:
    client = Amqp(node)
    names = client.queues(count, **{"x-queue-type": kind}, **padded(padding))
    yield "declare"
    client.publish(b"".join(message("", name, b"x") for name in names), count)
    yield "publish"
    client.delete(names)
    yield "delete"


def exchanges(node: Node, count: int, padding: str) -> Steps:
    client = Amqp(node)
    client.all(spec.Exchange.Declare(exchange=f"e{n}", arguments=padded(padding)) for n in range(count))
    yield "declare"
    client.all(spec.Exchange.Delete(exchange=f"e{n}") for n in range(count))
    yield "delete"


def definitions(node: Node, count: int, padding: str) -> Steps:
    """Queues, imported fifty at a time."""
    for first in range(0, count, 50):
        made = [{"vhost": "/", "name": f"q{n}", "arguments": padded(padding)} for n in range(first, first + 50)]
        try:
            node.api("POST", "definitions", {"queues": made})
        except UnexpectedStatus as error:
            raise Refused(error.reply.text) from error
    yield "import"


def connections(node: Node, count: int, padding: str) -> Steps:
    """Each has a channel. Their padding is the start of a message."""
    clients = []
    for _ in range(count):
        clients.append(Amqp(node, 1))
        if padding:
            clients[-1].socket.sendall(message("", "q0", padding.encode() * 4)[:-1])
    yield "connect"
    for client in clients:
        client.call(spec.Connection.Close(200, "", 0, 0), 0)
    yield "close"


def bindings(exchange: str, node: Node, count: int, padding: str) -> Steps:
    """All lead to one queue. Those of a headers exchange differ in their arguments alone."""
    # A copy of all bindings would be one allocation. These are too long for one record, so that shows as a refusal.
    client, padding = Amqp(node), padding or "p" * 250
    client.queues(1)

    def each(request: type) -> Iterator[object]:
        for n in range(count):
            key = "" if exchange == "amq.headers" else f"{n}.*"
            yield request(queue="q0", exchange=exchange, routing_key=key, arguments={"id": n, **padded(padding)})

    client.all(each(spec.Queue.Bind))
    yield "bind"
    client.publish(message(exchange, "7.x", b"x", headers={"id": 7, **padded(padding)}) * 200, 200)
    assert client.ready("q0") == 200
    yield "route"
    path = f"bindings/%2F/e/{exchange}/q/q0"
    for binding in node.api("GET", path)[::50]:
        node.api("DELETE", f"{path}/{binding['properties_key']}")
    yield "unbind by name"
    client.all(islice(each(spec.Queue.Unbind), count // 2))
    yield "unbind"
    client.delete(["q0"])
    yield "delete"


def consumers(shared: bool, node: Node, count: int, padding: str) -> Steps:
    """All are on one channel, with one queue or with a queue each."""
    publisher, client = Amqp(node), Amqp(node)
    names = publisher.queues(1) * count if shared or padding else publisher.queues(count)
    yield "declare"
    requests = (spec.Basic.Consume(queue=name, consumer_tag=str(n), arguments=padded(padding)) for n, name in enumerate(names))
    client.all(requests, one_channel=True)
    yield "subscribe"
    publisher.publish(b"".join(message("", name, b"x") for name in names), count)
    assert all(isinstance(client.reply(), spec.Basic.Deliver) for _ in names)
    client.socket.sendall(method(spec.Basic.Ack(count, multiple=True)))
    client.call(spec.Basic.Qos())
    yield "acknowledge"
    client.all((spec.Basic.Cancel(str(n)) for n in range(count)), one_channel=True)
    client.call(spec.Channel.Close(200, "", 0, 0))
    yield "cancel"


def workers(kind: str, node: Node, count: int, _: str) -> Steps:
    """Each declares the queue before it consumes from it."""
    client = Amqp(node)
    for n in range(count):
        declared = client.call(spec.Queue.Declare(queue="q0", durable=True, arguments={"x-queue-type": kind}))
        assert declared.consumer_count == n
        client.call(spec.Basic.Consume(queue="q0"))
    yield "start"


def unacknowledged(node: Node, count: int, _: str) -> Steps:
    """A consumer without a prefetch limit takes what it gets of a backlog, and leaves."""
    publisher, client = Amqp(node), Amqp(node)
    publisher.queues(1)
    publisher.publish(message("", "q0", b"x") * count, count)
    yield "publish"
    client.socket.sendall(method(spec.Basic.Consume(queue="q0")))
    client.socket.settimeout(1)
    left = count
    while left == count or (left > 0 and left != publisher.ready("q0")):
        left = publisher.ready("q0")
        with suppress(TimeoutError):
            while client.socket.recv(1 << 22):
                pass
    yield "deliver"
    client.close()
    until(lambda: publisher.ready("q0") == count)
    assert node.memory()["objects"]["unaccounted"] < (30 << 20) + 8 * count
    yield "requeue"


def gets(node: Node, count: int, padding: str) -> Steps:
    client = Amqp(node)
    client.queues(1)
    client.publish(message("", "q0", b"x") * count, count)
    client.all((spec.Basic.Get(queue="q0") for _ in range(count)), one_channel=True)
    yield "get"
    client.socket.sendall(b"".join(method(spec.Basic.Ack(tag)) for tag in range(count, 0, -1)))
    assert client.ready("q0") == 0
    yield "acknowledge"


def open_amqp10(node: Node) -> amqp10.Raw:
    client = amqp10.Raw(node.ports["amqp"])
    node.callback(client.socket.close)
    client.socket.settimeout(120)
    client.login("/")
    client.begin()
    return client


def connect_mqtt(node: Node, client_id: str, will: str | None = None, **properties: int) -> mqtt.Raw:
    client = mqtt.Raw(node.ports["mqtt"], 5)
    node.callback(client.close)
    client.socket.settimeout(120)
    delayed = None if will is None else {"WillDelayInterval": 600, "ContentType": will or "text"}
    client.send(client.connect_packet(client_id, "guest", will=delayed, **properties))
    if (code := client.connack()) == QUOTA_EXCEEDED:
        raise Refused(client.granted["ReasonString"])
    assert code == 0
    return client


def fanout(protocol: str, node: Node, count: int, _: str) -> Steps:
    """One write of tiny messages, each for every queue. The publisher does not wait for replies."""
    client, messages = Amqp(node), 3000 if protocol == "takeover" else 1000
    names = client.queues(count, fanout=True)
    client.call(spec.Exchange.Bind(destination="amq.fanout", source="amq.topic", routing_key="t"))
    yield "declare"
    if protocol == "amqp091":
        for _ in range(20):
            client.publish(message("amq.fanout", "", b"x"), 1)
        client.all(spec.Queue.Purge(queue=name) for name in names)
        yield "publish"

        client.publish(message("amq.fanout", "", b"x") * messages, messages)
    elif protocol == "takeover":
        connect_mqtt(node, "device").send(mqtt.packet(0x30, mqtt.text("t") + b"\0x") * messages)
        connect_mqtt(node, "device")
    elif protocol == "stomp":
        stomp_rows.burst(node, messages)
    elif protocol == "mqtt":
        device = connect_mqtt(node, "")
        device.send(mqtt.packet(0x30, mqtt.text("t") + b"\0x") * messages + mqtt.packet(0xE0))
        device.close()
    else:
        sender = open_amqp10(node)
        for link in [sender.sender("/exchanges/amq.fanout") for _ in range(10)]:
            for _ in range(messages // 10):
                sender.transfer(link, settled=True)
            # The session's window holds only a few hundred transfers.
            sender.flow(echo=True)
            sender.expect("flow", handle=None, next_in=sender.next_out)
    until(lambda: client.ready(names[0]) == client.ready(names[-1]) == messages)
    yield "burst"
    client.call(spec.Exchange.Unbind(destination="amq.fanout", source="amq.topic", routing_key="t"))


def publishers(node: Node, count: int, _: str) -> Steps:
    """Each sends a few messages to the same thousand queues, and stays."""
    client, each = Amqp(node), 30
    names = client.queues(1000, fanout=True)
    yield "declare"
    for _ in range(count):
        Amqp(node, 1).publish(message("amq.fanout", "", b"x") * each, each)
    assert client.ready(names[-1]) == count * each
    assert node.memory()["objects"]["unaccounted"] < (10 << 20) + 2000 * count * len(names)
    yield "publish"


def links(node: Node, count: int, padding: str) -> Steps:
    """Receivers, two hundred to a session."""
    Amqp(node).queues(1)
    attached, clients = [], [open_amqp10(node)]
    for n in range(count):
        if clients[-1].handles >= 200:
            # A flood can outlast the idle timeout, which would free memory as fast as it fills.
            for earlier in clients:
                earlier.socket.sendall(AMQP10_HEARTBEAT)
            try:
                clients.append(open_amqp10(node))
            except struct.error:
                # A flood can exhaust the memory just before this connection, which is then closed without a reason. The
                # next link of the last connection is told why.
                if not padding:
                    raise
        client = clients[-1]
        handle = client.attach(True, "/queues/q0", name=f"{n}{padding}", properties={symbol("p"): padding})
        if client.expect("attach", handle=handle).source is None:
            raise Refused(client.expect("detach", handle=handle).error.description)
        attached.append((client, handle))
    yield "attach"
    for client, handle in attached:
        client.detach(handle)
    yield "detach"


def sessions(node: Node, count: int, padding: str) -> Steps:
    """Each has a delayed will and no queue."""
    made = []

    def end() -> None:
        for client_id in made:
            # A clean start would publish the will, and retain it.
            client = connect_mqtt(node, client_id, clean=False)
            client.disconnect()
        made.clear()

    try:
        for n in range(count):
            client = connect_mqtt(node, f"device{n}", will=padding, SessionExpiryInterval=600)
            made.append(f"device{n}")
            client.send(mqtt.packet(0xE0, b"\4"))
            client.closed()
        yield "store"
    finally:
        end()
    yield "end"


def filters(node: Node, count: int, padding: str) -> Steps:
    client = connect_mqtt(node, "device")
    names = [f"{n}/+/{padding[:3000]}" for n in range(min(count, 100_000))]
    for at in range(0, len(names), 64):
        if QUOTA_EXCEEDED in client.subscribe(*names[at : at + 64]):
            raise Refused("a filter: memory")
    yield "subscribe"
    for _ in range(200):
        client.publish("7/x/", b"x")
        client.message()
    yield "route"
    client.send(mqtt.packet(0xA2, b"\0\1" + client.block(PacketTypes.UNSUBSCRIBE) + b"".join(map(mqtt.text, names))))
    client.expect(0xB0)
    yield "unsubscribe"


def retain(client: mqtt.Raw, topics: range, size: int) -> None:
    packets = (mqtt.packet(0x31, mqtt.text(f"home/{n}/state") + b"\0" + os.urandom(size)) for n in topics)
    client.send(b"".join(packets))
    client.publish("done", qos=1)
    client.expect(mqtt.PUBACK)


def retained(node: Node, count: int, _: str) -> Steps:
    client = connect_mqtt(node, "device")
    retain(client, range(count), 200)
    yield "retain"
    reader = connect_mqtt(node, "reader")
    reader.subscribe(*(f"+/+/absent{n}" for n in range(10)), *(f"+/absent{n}/#" for n in range(50)), "home/0/state", options=0)
    reader.message()
    reader.disconnect()
    yield "search"
    written = node.field("io", "write_bytes")
    for _ in range(UPDATE_ROUNDS):
        retain(client, range(count), 200)
    ratio = (node.field("io", "write_bytes") - written) / (UPDATE_ROUNDS * count * 200)
    report(f"updates of {count} retained messages wrote {ratio:.1f} times their payloads")
    # Beside a few megabytes, the space that the log fills in advance would count for too much.
    assert ratio <= MAX_WRITE_RATIO or count < 10_000
    yield "update"
    retain(client, range(count), 0)
    yield "clear"


def stall_amqp091(node: Node, queue: str) -> None:
    client = Amqp(node, 1, receive_buffer=4096)
    client.call(spec.Basic.Qos(prefetch_count=250))
    client.call(spec.Basic.Consume(queue=queue))


def stall_amqp10(node: Node, queue: str) -> None:
    client = open_amqp10(node)
    client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    client.receiver(f"/queues/{queue}", 250)


def stall_mqtt(node: Node, queue: str) -> None:
    client = connect_mqtt(node, queue)
    client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    client.subscribe("t", options=int(queue[1:]) % 2)


def stall_stream(node: Node, _: str) -> None:
    client = object.__new__(stream.Client)
    client.socket = node.dial("stream", receive_buffer=4096)
    client.input = node.enter_context(client.socket.makefile("rb"))
    client.call(stream.PROPERTIES, stream.EMPTY_MAP)
    assert [client.log_in(b"guest"), client.open("/")] == [1, 1]
    assert client.call(stream.SUBSCRIBE, b"\0" + stream.text("q0") + struct.pack(">HH", 1, 250)) == 1


def stalled(stall: Callable[[Node, str], None], kind: str | None, node: Node, count: int, _: str) -> Steps:
    """Consumers that do not read hold up no publisher."""
    publisher = Amqp(node)
    names = publisher.queues({None: 0, "stream": 1}.get(kind, count), fanout=True, **{"x-queue-type": kind})
    for n in range(count):
        stall(node, names[n % len(names)] if names else f"q{n}")
    yield "subscribe"
    publisher.publish(message("amq.fanout" if names else "amq.topic", "t", os.urandom(LARGE)) * 100, 100)
    assert not node.api("GET", "nodes/w1@localhost")["mem_alarm"]
    yield "publish"


def shovels(node: Node, count: int, _: str) -> Steps:
    """They move a backlog, and then one that their destination refuses at first."""
    client, each = Amqp(node), 200
    names = client.queues(count, fanout=True)
    client.call(spec.Queue.Declare(queue="to", durable=True))
    client.publish(message("amq.fanout", "", os.urandom(LARGE)) * each, each)
    for name in names:
        value = {"src-uri": "amqp://", "src-queue": name, "dest-uri": "amqp://", "dest-queue": "to"}
        node.api("PUT", f"parameters/shovel/%2F/{name}", {"value": value})
    until(lambda: client.ready("to") == count * each)
    yield "move"
    # This part bounds memory alone: the number of retries depends on how long the refusal lasts.
    client.call(spec.Queue.Purge(queue="to"))
    node.api("PUT", "policies/%2F/full", {"pattern": "^to$", "definition": {"max-length": 0, "overflow": "reject-publish"}})
    client.publish(message("amq.fanout", "", os.urandom(LARGE)) * each, each)
    until(lambda: sum(shovel.get("pending", 0) > 0 for shovel in node.api("GET", "shovels")) == count)
    node.api("DELETE", "policies/%2F/full")
    until(lambda: client.ready("to") == count * each)
    for name in names:
        node.api("DELETE", f"parameters/shovel/%2F/{name}")


def before_login(node: Node, count: int, _: str) -> Steps:
    """Sockets of the stream protocol that ask and ask before they log in, and never read."""
    for _ in range(count):
        send_in_background(node.dial("stream", receive_buffer=4096), struct.pack(">IHHIi", 12, stream.PROPERTIES, 1, 1, 0) * 100_000)
    time.sleep(2)
    yield "ask"


class Row(NamedTuple):
    grow: Callable[[Node, int, str], Steps]
    # The larger of its two sizes.
    count: int
    # Whether padded objects are added until the node refuses one.
    floods: bool = False
    # The count on the smallest node, where a lower one shows the same.
    quick_count: int | None = None
    # Whether an ordinary run floods too, and not only a run at full size.
    quick_flood: bool = True


ROWS = {
    "classic queues": Row(partial(queues, "classic"), 5000, True, quick_count=2000),
    "quorum queues": Row(partial(queues, "quorum"), 1000, True, quick_count=500),
    "exchanges": Row(exchanges, 5000, True, quick_count=2000),
    "definitions": Row(definitions, 2000, True, quick_count=1000),
    "connections": Row(connections, 500, True),
    "topic bindings": Row(partial(bindings, "amq.topic"), 5000, True, quick_count=2000),
    "header bindings": Row(partial(bindings, "amq.headers"), 5000, True),
    "consumers of one queue": Row(partial(consumers, True), 5000, True, quick_count=2000),
    "consumers of many queues": Row(partial(consumers, False), 5000, quick_count=2000),
    "workers classic": Row(partial(workers, "classic"), 3000, quick_count=1000),
    "workers quorum": Row(partial(workers, "quorum"), 2000, quick_count=1000),
    "unacknowledged": Row(unacknowledged, 2_000_000, quick_count=1_000_000),
    "gets": Row(gets, 10_000, quick_count=3000),
    "fanout publishers": Row(publishers, 10),
    "fanout amqp091": Row(partial(fanout, "amqp091"), 1300),
    "fanout amqp10": Row(partial(fanout, "amqp10"), 1300),
    "fanout mqtt": Row(partial(fanout, "mqtt"), 1300),
    "fanout stomp": Row(partial(fanout, "stomp"), 1300),
    "fanout takeover": Row(partial(fanout, "takeover"), 1300),
    "links": Row(links, 2000, True, quick_count=1000, quick_flood=False),
    "sessions": Row(sessions, 500, True, quick_count=200),
    "filters": Row(filters, 5000, True, quick_count=2000),
    "retained": Row(retained, 30_000, quick_count=10_000),
    "stalled classic": Row(partial(stalled, stall_amqp091, "classic"), 50),
    "stalled quorum": Row(partial(stalled, stall_amqp091, "quorum"), 30),
    "stalled amqp10": Row(partial(stalled, stall_amqp10, "classic"), 50),
    "stalled mqtt": Row(partial(stalled, stall_mqtt, None), 100),
    "stalled stomp": Row(partial(stalled, stomp_rows.stall, "classic"), 50),
    "stalled stream": Row(partial(stalled, stall_stream, "stream"), 100),
    "stomp subscriptions": Row(stomp_rows.subscriptions, 500),
    "stomp transactions": Row(stomp_rows.transactions, 2000, True),
    "shovels": Row(shovels, 20),
    "before login": Row(before_login, 100),
}
