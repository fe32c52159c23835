"""A channel's acknowledgement takes effect before its next publish, in each type of queue."""

from typing import Any

from gates.clients import quorum, send
from mqtt.case import Case, equal

from mirrored.admin import view


def queues(case: Case, **arguments: Any) -> list[str]:
    case.keep_one_copy("^local$")
    case.queue("local", **arguments)
    case.queue("mirrored", **arguments)
    quorum(case, "quorum", **arguments)
    equal(["members" in view(case, queue) for queue in ["local", "mirrored"]], [False, True])
    return ["local", "mirrored", "quorum"]


def work(case: Case, queue: str, follow_ups: str, **headers: Any) -> str:
    """Answers each delivery with an ack and a publish in one write, and returns the bodies that came."""
    deliveries = case.channel.consume(queue, inactivity_timeout=30)
    got = ""
    for follow_up in follow_ups:
        method, _, body = next(deliveries)
        assert method, f"{queue} has lost the message after {got}"
        got += body.decode()
        case.channel._impl.basic_ack(method.delivery_tag)
        send(case, follow_up, queue, **headers)
    case.channel.cancel()
    return got


def test_an_ack_frees_its_key_for_the_next_publish(case: Case) -> None:
    for queue in queues(case, message_deduplication=True):
        send(case, "0", queue, deduplication_header="job")
        equal(work(case, queue, "12345", deduplication_header="job"), "01234")
