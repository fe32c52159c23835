"""The stream protocol frame by frame, for what a client library does not send."""

import socket
import struct

from amqp10.case import Case, becomes, equal

DECLARE, PUBLISH, CONFIRM, ERROR, SUBSCRIBE, DELIVER, CREDIT = 1, 2, 3, 4, 7, 8, 9
CREATE, DELETE, UPDATE, PROPERTIES, AUTHENTICATE, TUNE, OPEN, CLOSE, STATS = 13, 14, 16, 17, 19, 20, 21, 22, 28
RESPONSE = 0x8000
EMPTY_MAP = bytes(4)


def text(value: str) -> bytes:
    return struct.pack(">H", len(value)) + value.encode()


def sized(value: bytes) -> bytes:
    return struct.pack(">I", len(value)) + value


class Client:
    def __init__(self, case: Case, opened: bool = True, node: int = 1) -> None:
        self.socket = case.enter_context(socket.create_connection(("127.0.0.1", case.nodes[node]["stream"]), 30))
        self.input = case.enter_context(self.socket.makefile("rb"))
        self.call(PROPERTIES, EMPTY_MAP)
        if opened:
            equal([self.log_in(b"guest"), self.open(case.vhost)], [1, 1])

    def log_in(self, password: bytes) -> int:
        return self.call(AUTHENTICATE, text("PLAIN") + sized(b"\0guest\0" + password))

    def open(self, vhost: str) -> int:
        self.send(TUNE, self.expect(TUNE))
        return self.call(OPEN, text(vhost))

    def send(self, key: int, content: bytes) -> None:
        self.socket.sendall(sized(struct.pack(">HH", key, 1) + content))

    def expect(self, key: int) -> bytes:
        size, got, _ = struct.unpack(">IHH", self.input.read(8))
        equal(got, key)
        return self.input.read(size - 4)

    def call(self, key: int, content: bytes) -> int:
        self.send(key, bytes(4) + content)
        return self.expect(key | RESPONSE)[5]

    def declare(self, number: int) -> int:
        return self.call(DECLARE, bytes([number]) + text("") + text("q"))

    def publish(self, entry: bytes = b"\0\0\0\1m") -> None:
        self.send(PUBLISH, struct.pack(">BIQ", 0, 1, 7) + entry)

    def subscribe(self, credit: int) -> int:
        return self.call(SUBSCRIBE, b"\0" + text("q") + struct.pack(">HH", 1, credit))

    def join(self, group: str) -> int:
        properties = struct.pack(">I", 2) + b"".join(map(text, ["single-active-consumer", "true", "name", group]))
        return self.call(SUBSCRIBE, b"\0" + text("q") + struct.pack(">HH", 1, 1) + properties)


def test_response_codes(case: Case) -> None:
    client = Client(case)
    equal([client.call(DELETE, text("q")), client.declare(0), client.subscribe(0)], [2, 2, 2])
    equal([client.call(CREATE, text(name) + EMPTY_MAP) for name in ("q", "q", "", "amq.q")], [1, 5, 17, 17])
    equal([client.subscribe(0), client.subscribe(0)], [1, 3])
    client.publish()
    equal(client.expect(ERROR)[-1], 18)
    equal([client.declare(number % 256) for number in range(257)], [1] * 256 + [17])
    client.publish(struct.pack(">BHII", 0x90, 1, 1 << 30, 0))
    equal(client.expect(ERROR)[-1], 17)
    case.channel.queue_delete("q")
    equal(client.expect(UPDATE), b"\0\6" + text("q"))


def test_duplicates_are_confirmed_after_the_rest_of_their_frame(case: Case) -> None:
    case.queue()
    client = Client(case)
    equal(client.call(DECLARE, b"\0" + text("name") + text("q")), 1)
    client.send(PUBLISH, struct.pack(">BI", 0, 4) + b"".join(struct.pack(">Q", n) + sized(b"m") for n in (0, 0, 1, 1)))
    equal([client.expect(CONFIRM), client.expect(CONFIRM)], [struct.pack(">BIQQ", 0, 2, 0, 1)] * 2)
    equal(case.depth(), 2)


def test_a_credit_is_one_chunk(case: Case) -> None:
    case.queue(messages=3)
    client = Client(case)
    client.subscribe(1)
    for offset in range(3):
        equal(struct.unpack_from(">Q", client.expect(DELIVER), 25), (offset,))
        equal(client.call(STATS, text("q")), 1)
        client.send(CREDIT, b"\0\0\1")
    client.send(CREDIT, b"\x09\0\1")
    equal(client.expect(CREDIT | RESPONSE), b"\0\4\x09")


def test_bad_frames_end_their_connection(case: Case) -> None:
    early = Client(case, opened=False)
    early.send(PROPERTIES, bytes(9000))
    equal(early.input.read(), b"")
    for key, content, code in [(99, b"", 13), (PUBLISH, b"\0\0\0\0\1", 13), (PUBLISH, bytes((1 << 20) - 3), 14)]:
        client = Client(case)
        client.send(key, content)
        equal(client.expect(CLOSE)[5], code)
        client.send(CLOSE | RESPONSE, struct.pack(">IH", 1, 1))
        equal(client.input.read(), b"")


def test_an_operator_ends_a_connection_without_a_close_command(case: Case) -> None:
    client = Client(case)
    case.ctl("close_all_connections", "-p", case.vhost, "reason")
    equal(client.input.read(), b"")


def test_access(case: Case) -> None:
    equal(Client(case, opened=False).log_in(b"wrong"), 8)
    lost = Client(case, opened=False)
    equal([lost.log_in(b"guest"), lost.open("missing")], [1, 12])
    case.queue()
    client = Client(case)
    client.subscribe(1)
    case.permit("guest", "^$", "^$", "^$")
    client.expect(UPDATE)
    equal([client.subscribe(1), client.declare(0), client.call(DELETE, text("q"))], [16, 16, 16])


def test_a_consumer_gets_no_chunk_that_follows_the_loss_of_its_permission(case: Case) -> None:
    case.queue()
    client = Client(case)
    client.subscribe(1)
    case.permit("guest", ".*", ".*", "^$")
    case.channel.basic_publish("", "q", b"m")
    client.expect(UPDATE)


def test_a_disk_alarm_holds_publishers_only(case: Case) -> None:
    case.queue(messages=1)
    publisher, consumer = Client(case), Client(case)
    publisher.declare(0)
    case.ctl("set_disk_free_limit", "1000000GB")
    try:
        equal(consumer.declare(0), 17)
        publisher.publish()
        becomes(lambda: "blocked" in case.ctl("list_stream_connections"), True)
        consumer.subscribe(2)
        consumer.expect(DELIVER)
        equal(case.depth(), 1)
    finally:
        case.ctl("set_disk_free_limit", "1MB")
    publisher.expect(CONFIRM)


def test_a_quota_holds_publishers(case: Case) -> None:
    case.queue(messages=1)
    publisher = Client(case)
    publisher.declare(0)
    case.ctl("set_vhost_limits", "-p", case.vhost, '{"max-bytes": 1}')
    becomes(lambda: "blocking" in case.ctl("list_connections", "state"), True)
    publisher.publish()
    becomes(lambda: "blocked" in case.ctl("list_stream_connections"), True)
    case.ctl("clear_vhost_limits", "-p", case.vhost)
    publisher.expect(CONFIRM)


def test_a_client_may_log_in_anonymously(case: Case) -> None:
    client = Client(case, opened=False)
    equal([client.call(AUTHENTICATE, text("ANONYMOUS") + sized(b"")), client.open(case.vhost)], [1, 1])


def test_a_second_login_is_checked_like_the_first(case: Case) -> None:
    client = Client(case)
    equal([client.log_in(b"guest"), client.log_in(b"wrong"), client.input.read()], [1, 8, b""])
    equal(Client(case).call(AUTHENTICATE, text("PLAIN") + sized(b"\0other\0guest")), 21)
