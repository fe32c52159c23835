"""The rows of STOMP."""

from collections.abc import Iterable, Iterator

from harness.wait import eventually
from stomp_cases.raw import Raw, frame

from .amqp import Amqp
from .node import Node, Refused


def connect(node: Node, receive_buffer: int | None = None) -> Raw:
    client = Raw(node.dial("stomp", receive_buffer))
    node.callback(client.close)
    client.connect()
    return client


def call_all(client: Raw, command: str, requests: Iterable[dict[str, object]]) -> None:
    for headers in requests:
        client.send(command, receipt="r", **headers)
        if (reply := client.read()).command != "RECEIPT":
            raise Refused(reply.body.decode())


def subscriptions(node: Node, count: int, _: str) -> Iterator[str]:
    """Each has a topic, and so a queue and a binding."""
    client = connect(node)
    call_all(client, "SUBSCRIBE", ({"id": n, "destination": f"/topic/{n}", "ack": "client"} for n in range(count)))
    yield "subscribe"
    client.socket.sendall(b"".join(frame("SEND", destination=f"/topic/{n}") for n in range(count)))
    call_all(client, "ACK", [{"id": client.expect("MESSAGE").headers["ack"]} for _ in range(count)])
    yield "acknowledge"
    call_all(client, "UNSUBSCRIBE", ({"id": n} for n in range(count)))
    # The queues are deleted after the receipts, and that is most of the work.
    assert eventually(lambda: node.memory()["objects"]["bindings"] == 0, 120, every=0.5)
    yield "unsubscribe"


def transactions(node: Node, count: int, padding: str) -> Iterator[str]:
    """They are spread over connections, so that the node's limit comes before that of one."""
    clients, names = [connect(node) for _ in range(4)], range(count // 4)
    for n in names:
        for client in clients:
            call_all(client, "BEGIN", [{"transaction": f"{n}{padding}"}])
    yield "begin"
    for client in clients:
        client.socket.sendall(b"".join(frame("SEND", destination="q0", transaction=n) for n in names))
        call_all(client, "COMMIT", ({"transaction": n} for n in names))
    assert Amqp(node).ready("q0") == 4 * len(names)
    yield "commit"


def burst(node: Node, messages: int) -> None:
    client = connect(node)
    client.socket.sendall(frame("SEND", b"x", destination="/topic/t") * messages)
    client.close()


def stall(node: Node, queue: str) -> None:
    connect(node, receive_buffer=4096).call("SUBSCRIBE", destination=f"/amq/queue/{queue}", ack="client", prefetch_count=250)
