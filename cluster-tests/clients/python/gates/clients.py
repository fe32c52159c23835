"""Short forms of what the cases do with pika and the HTTP API."""

from collections.abc import Callable
from typing import Any

import pika
from harness.api import expect
from mqtt.case import Case
from pika.adapters.blocking_connection import BlockingChannel
from scenario import get_within

HOUR = 3_600_000


def quorum(case: Case, name: str = "q", **arguments: Any) -> str:
    return case.queue(name, queue_type="quorum", **arguments)


def delayed_exchange(case: Case, *queues: str, name: str = "later", kind: str = "direct") -> None:
    case.channel.exchange_declare(name, "x-delayed-message", durable=True, arguments={"x-delayed-type": kind})
    for queue in queues:
        case.channel.queue_bind(queue, name, queue)


def send(case: Case, body: str, to: str = "q", exchange: str = "", **headers: Any) -> None:
    """A keyword such as `group_id` stands for the header `x-group-id`. Fails unless the message is confirmed."""
    named = {f"x-{name.replace('_', '-')}": value for name, value in headers.items()}
    case.channel.basic_publish(exchange, to, body, pika.BasicProperties(headers=named, delivery_mode=2), mandatory=True)


def take(case: Case, queue: str = "q", auto_ack: bool = True) -> tuple[Any, Any, str]:
    got = get_within(case.channel, queue, 60, auto_ack)
    assert got, f"{queue} stays empty"
    return got[0], got[1], got[2].decode()


def bodies(case: Case, count: int, queue: str = "q") -> list[str]:
    return [take(case, queue)[2] for _ in range(count)]


def is_withheld(case: Case, queue: str = "q") -> bool:
    return case.channel.basic_get(queue)[0] is None


def refused(case: Case, code: int, word: str, act: Callable[..., Any], *values: Any, **options: Any) -> None:
    channel: BlockingChannel = case.channel.connection.channel()
    try:
        act(channel, *values, **options)
    except pika.exceptions.ChannelClosedByBroker as error:
        assert error.reply_code == code and word in error.reply_text, error
    else:
        raise AssertionError(f"accepted: {values} {options}")


def http(case: Case, path: str) -> Any:
    return expect(case.nodes[-1]["http"], "GET", path.format(case.vhost)).json()
