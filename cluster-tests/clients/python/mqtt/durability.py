"""What a durable classic queue keeps and syncs, in every protocol. The node is killed between `before` and `after`."""

import socket
import time

import pika
from amqp10.raw import BODY, SETTLED, TIMEOUT, Raw, encode, make, section
from harness.api import expect

from mqtt.case import Case, becomes, equal
from mqtt.raw import PUBACK

# By body, the delivery mode that consumers see.
KEPT = {
    b"0-9-1 silent": None,
    b"0-9-1 transient": 1,
    b"0-9-1 persistent": 2,
    b"1.0 without a header": None,
    b"1.0 silent": None,
    b"1.0 transient": None,
    b"1.0 persistent": 2,
    b"stomp silent": None,
    b"stomp transient": None,
    b"stomp persistent": 2,
    b"http silent": None,
    b"http transient": 1,
    b"mqtt qos 0": None,
    b"mqtt qos 1": 2,
    b"dead in classic": None,
    b"dead in quorum": None,
}


def open_amqp10(case: Case) -> Raw:
    raw = Raw(case.port())
    case.callback(raw.socket.close)
    raw.login(case.vhost)
    raw.begun = raw.begin()
    return raw


def syncs_so_far(case: Case) -> int:
    page = expect(case.nodes[0]["extra"]["prometheus"], "GET", "/metrics", login="").text
    return next(int(line.split()[1]) for line in page.splitlines() if line.startswith("rabbitmq_io_sync_ops_total"))


def send_stomp(case: Case, messages: dict[str, str]) -> None:
    """Sends each body with its further headers, and waits for the receipts."""
    with socket.create_connection(("127.0.0.1", case.nodes[0]["extra"]["stomp"]), timeout=30) as connection:
        connection.sendall(b"CONNECT\naccept-version:1.2\nhost:/\nlogin:guest\npasscode:guest\n\n\0")
        for body, headers in messages.items():
            connection.sendall(f"SEND\ndestination:/amq/queue/kept\nreceipt:r\n{headers}\n{body}\0".encode())
        replies = b""
        while replies.count(b"RECEIPT") < len(messages):
            received = connection.recv(4096)
            assert received, replies
            replies += received


def test_before_the_kill_every_protocol_publishes(case: Case) -> None:
    case.vhost = "/"
    address = case.queue("kept")
    for name, mode in [("silent", None), ("transient", 1), ("persistent", 2)]:
        case.channel.basic_publish("", "kept", f"0-9-1 {name}", pika.BasicProperties(delivery_mode=mode))

    raw = open_amqp10(case)
    link = raw.sender(address)
    raw.publish(link, section(0x75, b"1.0 without a header"))
    for name, durable in [(b"silent", None), (b"transient", False), (b"persistent", True)]:
        raw.publish(link, encode(make("header", durable=durable)) + section(0x75, b"1.0 " + name))

    send_stomp(case, {"stomp silent": "", "stomp transient": "persistent:false\n", "stomp persistent": "persistent:true\n"})

    for name, properties in [("silent", {}), ("transient", {"delivery_mode": 1})]:
        message = {"routing_key": "kept", "properties": properties, "payload": f"http {name}", "payload_encoding": "string"}
        expect(case.nodes[0]["extra"]["http"], "POST", "/api/exchanges/%2F/amq.default/publish", message)

    case.channel.queue_bind("kept", "amq.topic", "kept")
    device = case.raw()
    device.publish("kept", b"mqtt qos 0")
    device.publish("kept", b"mqtt qos 1", qos=1)
    device.expect(PUBACK)

    for kind in ["classic", "quorum"]:
        case.queue(kind, queue_type=kind, message_ttl=1, dead_letter_exchange="", dead_letter_routing_key="kept")
        case.channel.basic_publish("", kind, f"dead in {kind}")
    becomes(lambda: case.depth("kept"), len(KEPT))
    # The sources must have let go, or they would pass their letters on again after the kill.
    becomes(lambda: [case.queues("messages")[kind] for kind in ["classic", "quorum"]], [0, 0])


def test_after_the_kill_every_message_is_there(case: Case) -> None:
    case.vhost = "/"
    modes = {}
    while (got := case.channel.basic_get("kept", auto_ack=True))[0]:
        modes[got[2]] = got[1].delivery_mode
    equal(modes, KEPT)


def test_only_a_confirm_or_a_commit_hurries_a_sync(case: Case) -> None:
    count = 200
    address = case.queue()
    plain, transactional = (case.channel.connection.channel() for _ in range(2))
    transactional.tx_select()
    raw = open_amqp10(case)
    link, presettled = raw.sender(address), raw.sender(address, mode=SETTLED)

    def syncs_of(publish) -> tuple[int, float]:
        """The syncs for messages that arrive one by one, and the most that the timer can have made meanwhile."""
        began, before, depth = time.monotonic(), syncs_so_far(case), case.depth()
        for number in range(1, count + 1):
            publish()
            deadline = time.monotonic() + TIMEOUT
            while case.depth() < depth + number:
                assert time.monotonic() < deadline, number
        return syncs_so_far(case) - before, 5 * (time.monotonic() - began) + 5

    transient = pika.BasicProperties(delivery_mode=1)
    for publish in [
        lambda: plain.basic_publish("", "q", "x"),
        # Reading flushes the frame.
        lambda: (raw.transfer(presettled, BODY, settled=True), raw.read(0)),
    ]:
        syncs, by_timer = syncs_of(publish)
        assert syncs <= by_timer, (syncs, by_timer)

    for publish in [
        lambda: case.channel.basic_publish("", "q", "x"),
        lambda: case.channel.basic_publish("", "q", "x", transient),
        lambda: raw.publish(link),
        lambda: (transactional.basic_publish("", "q", "x"), transactional.tx_commit()),
    ]:
        assert syncs_of(publish)[0] >= count
