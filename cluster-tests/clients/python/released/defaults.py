"""Checks all that the fixture holds which 0.10.0 wrote with its default settings."""

import queue
from collections.abc import Iterator
from typing import Any

import paho.mqtt.client as mqtt
import pika
import pytest
from scenario import HOST, Scenario, get_within

from released.depot import depth, take
from released.shop import APP, WAIT, body_of, by_priority, check_queue

MESSAGES = range(1, 41)
LARGE = 37
# The messages that each queue has rejected, in the order of its deliveries.
REJECTED = {"tasks": [10, 20, 30, 40], "single": [1, 2, 3, 4], "twin": []}


@pytest.fixture
def channel(scenario: Scenario) -> Iterator[Any]:
    with scenario.connect(**APP, heartbeat=0) as connection:
        opened = connection.channel()
        opened.confirm_delivery()
        yield opened


def number(delivery: Any) -> int:
    """Which message this is. It must be whole."""
    _, properties, body = delivery
    i = int(properties.message_id)
    assert properties.headers["n"] == i
    assert (properties.delivery_mode, properties.headers.get("t")) == ((None, None) if i % 2 else (2, {"ü": [1, "x"]}))
    assert properties.priority == (9 if i % 10 == 0 else None)

    # A comparison in the assertion itself would print megabytes.
    is_whole = body == (b"".join(b"%07d," % n for n in range(1000)) * 400 if i == LARGE else body_of(i))
    assert is_whole, i
    return i


def test_the_quorum_queue_keeps_its_messages(scenario: Scenario) -> None:
    assert check_queue(scenario, "orders", "order", by_priority(600)) == [True] + [False] * 599


@pytest.mark.parametrize("name", ["twin", "single"])
def test_a_classic_queue_keeps_its_messages(channel: Any, name: str) -> None:
    kept = [i for i in MESSAGES if i not in REJECTED[name]]
    got = take(channel, name, len(kept))
    assert list(map(number, got)) == kept
    # Only a queue with one copy forgets in a crash which messages it has delivered.
    assert {method.redelivered for method, _, _ in got} == {name == "single"}


def test_the_priority_queue_keeps_its_messages_and_their_priorities(channel: Any) -> None:
    # The messages of high priority were rejected, so a new one shows that the others have kept their low one.
    channel.basic_publish("", "tasks", b"urgent", pika.BasicProperties(priority=1))
    kept = [i for i in MESSAGES if i not in REJECTED["tasks"]]
    (_, _, first), *old = take(channel, "tasks", 1 + len(kept))
    assert first == b"urgent"
    assert list(map(number, old)) == kept
    assert not any(method.redelivered for method, _, _ in old)


def test_waiting_dead_letters_arrive_once_they_have_a_route(channel: Any) -> None:
    channel.queue_declare("found", durable=True)
    channel.queue_bind("found", "limbo", "lost")
    letters = take(channel, "found", 8)
    for source, rejected in REJECTED.items():
        own = [letter for letter in letters if letter[1].headers["x-first-death-queue"] == source]
        # The binding can appear during a sweep of the outbox, and later letters then overtake those that had no route.
        assert sorted(map(number, own)) == rejected
        assert all(properties.headers["x-first-death-reason"] == "rejected" for _, properties, _ in own)


def test_the_session_keeps_its_messages_and_its_filter() -> None:
    got: queue.Queue[tuple[str, bytes]] = queue.Queue()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "meter", clean_session=False)
    client.username_pw_set("shop:app", "app-secret")
    client.on_message = lambda _client, _data, message: got.put((message.topic, message.payload))
    client.connect(HOST, 1883)
    client.loop_start()
    assert [got.get(timeout=WAIT) for _ in range(2)] == [("volts/1.5/a", body_of(i)) for i in range(2)]

    # Both topics have the routing key volts.1.5.b, but only the second matches the filter.
    for topic in ("volts/1/5/b", "volts/1.5/b"):
        client.publish(topic, b"new", qos=1)
    assert got.get(timeout=WAIT) == ("volts/1.5/b", b"new")
    client.disconnect()


def test_the_stored_will_is_published(channel: Any) -> None:
    will = get_within(channel, "wills", WAIT)
    assert will
    method, _, body = will
    assert (method.routing_key, body) == ("gone.lamp", b"off")
    assert depth(channel, "wills") == 0


def test_only_the_stored_password_admits_the_user(scenario: Scenario) -> None:
    assert scenario.connect(**APP).is_open
    with pytest.raises(pika.exceptions.ProbableAuthenticationError):
        scenario.connect(**APP | {"credentials": pika.PlainCredentials("app", "other")})
