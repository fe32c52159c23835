"""How long messages have waited, and who holds them. Queues are on node 0, and the operator asks node 1."""

import json
import time
from typing import Any

from amqp10.case import Case, all_kinds, becomes, equal
from harness.ctl import run_ctl
from pika.adapters.blocking_connection import BlockingChannel

from .metrics import scrape
from .per_object import series

COLUMNS = ["oldest_message_age", "oldest_unacknowledged_age"]
GAUGES = [f"queue_{column}_seconds" for column in COLUMNS]


def rows(case: Case, *command: str) -> list[dict[str, Any]]:
    return json.loads(case.ctl(*command, "-p", case.vhost, "--formatter", "json"))


def columns(case: Case, queue: str) -> list[int | None]:
    [row] = [row for row in rows(case, "list_queues", "name", *COLUMNS) if row["name"] == queue]
    return [row[column] for column in COLUMNS]


def gauges(case: Case, node: int = 0) -> list[dict[str, float]]:
    return [series(case, "queue_metrics", name, node=node) for name in GAUGES]


def hold(case: Case, queue: str, name: str, node: int = 2) -> BlockingChannel:
    """Takes one delivery on a connection of its own, and does not acknowledge it."""
    connection = case.scenario.connect(node, virtual_host=case.vhost, heartbeat=0, client_properties={"connection_name": name})
    channel = connection.channel()
    channel.basic_qos(prefetch_count=1)
    next(channel.consume(queue))
    return channel


@all_kinds
def test_ages_are_columns_and_gauges(case: Case) -> None:
    case.queue("empty")
    case.queue("log", 1, queue_type="stream")
    began = time.monotonic()
    for queue in ["waiting", "held"]:
        case.queue(queue, 1)
    holder = hold(case, "held", "worker")
    becomes(lambda: (columns(case, "held")[1] or 0) >= 2, True)

    messages, deliveries = gauges(case)
    waiting, unheld = columns(case, "waiting")
    node = [scrape(case)[f"rabbitmq_{name}"] for name in GAUGES]
    by_queue = scrape(case, "/per-object")[f'rabbitmq_{GAUGES[0]}{{vhost="{case.vhost}",queue="waiting"}}']
    # One more second allows for the difference between the clocks.
    most = time.monotonic() - began + 1
    ages = [messages["waiting"], messages["held"], deliveries["held"], waiting, by_queue, *node]
    assert all(2 <= age <= most for age in ages), (ages, most)
    equal([messages["empty"], deliveries["empty"], deliveries["waiting"]], [0, 0, 0])
    equal([columns(case, "empty"), unheld], [[None, None], None])
    equal([sorted(messages), gauges(case, node=1)], [["empty", "held", "waiting"], [{}, {}]])

    holder.basic_ack(1)
    becomes(lambda: [gauge["held"] for gauge in gauges(case)], [0, 0])
    # The node's maximum must not have this case's messages in the next one.
    case.channel.queue_delete("waiting")


def test_one_command_names_the_client_that_has_held_a_message_longest(case: Case) -> None:
    case.keep_one_copy("^fetched$")
    for queue, kind in [("b", "quorum"), ("a", "classic"), ("fetched", "classic")]:
        case.queue(queue, 2, queue_type=kind)
    case.channel.basic_get("fetched")
    hold(case, "b", "first")
    becomes(lambda: (columns(case, "b")[1] or 0) >= 1, True)
    hold(case, "a", "second", node=0)

    holders = rows(case, "list_unacknowledged")
    named = [(row["queue_name"], row["user_provided_name"], row["messages_unacknowledged"]) for row in holders]
    equal(named, [("b", "first", 1), ("a", "second", 1), ("fetched", None, 1)])
    equal([holders[0][column] for column in ["vhost", "user", "peer_host"]], [case.vhost, "guest", "127.0.0.1"])
    equal([row["connection"] for row in rows(case, "list_unacknowledged", "b")], [holders[0]["connection"]])
    equal(sorted(row["user_provided_name"] for row in rows(case, "list_consumers", "user_provided_name")), ["first", "second"])

    everywhere = json.loads(case.ctl("list_unacknowledged", "--global", "--formatter", "json"))
    equal([row["queue_name"] for row in everywhere if row["vhost"] == case.vhost], ["b", "a", "fetched"])
    run_ctl(case.nodes[1]["ctl"], "list_unacknowledged", "b", "--global", status=64)

    case.ctl("close_connection", holders[0]["connection"], "it hangs")
    becomes(lambda: [row["queue_name"] for row in rows(case, "list_unacknowledged")], ["a", "fetched"])


def test_holders_beyond_the_limit_are_counted(case: Case) -> None:
    """One queue has two holders, so there are both too many queues and too many holders in the listed queues."""
    names = [f"q{number}" for number in range(103)]
    channel = case.pika()
    channel.basic_qos(prefetch_count=1)
    for name in names:
        case.queue(name, 2, queue_type="classic")
    for name in [names[0], *names]:
        channel.basic_consume(name, lambda *_: None)
    becomes(lambda: sum(row["messages_unacknowledged"] for row in rows(case, "list_unacknowledged")), 104)

    *listed, rest = rows(case, "list_unacknowledged")
    equal([len(listed), rest["queue_name"], rest["messages_unacknowledged"]], [100, None, 4])
