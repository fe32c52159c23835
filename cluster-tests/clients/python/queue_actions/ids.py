"""Jobs and exports that select messages by their ids. Queues are on node 0, and the operator asks node 2."""

import json
import urllib.parse
import uuid
from typing import Any

import pika
import proton
from gates.clients import take
from harness.api import expect
from harness.ctl import run_ctl
from mqtt.case import Case, becomes, equal

from queue_actions.tools import KINDS, api, await_log, command, ctl, export, latest_job


def fill(case: Case, queue: str, count: int, padding: int = 0) -> None:
    """Publishes numbers with the id `order-N`. Each ten of them share a correlation id."""
    with case.channel.connection.channel() as channel:
        channel.tx_select()
        for n in range(count):
            properties = pika.BasicProperties(message_id=f"order-{n}", correlation_id=f"batch-{n // 10}", headers={"odd": n % 2})
            channel.basic_publish("", queue, f"{n}{' ' * padding}", properties)
        channel.tx_commit()


def numbers(lines: list[dict[str, Any]]) -> list[int]:
    return [int(line["payload"]) for line in lines]


def download(case: Case, path: str) -> list[dict[str, Any]]:
    reply = expect(case.nodes[-1]["http"], "GET", f"queues/{urllib.parse.quote(case.vhost, safe='')}/{path}", status=200)
    return [json.loads(line) for line in reply.text.splitlines()]


def test_a_job_takes_whole_ids_and_leaves_the_rest_as_it_was(case: Case) -> None:
    case.queue("parked")
    case.queue("mirrored")
    ctl(case, "set_policy", "ha", "^mirrored", '{"ha-mode": "all"}')
    becomes(lambda: len(api(case, "GET", "mirrored").get("slave_nodes", [])), 2)
    for kind in KINDS:
        case.queue(kind, queue_type=kind)

    for queue in [*KINDS, "mirrored"]:
        fill(case, queue, 120)
        case.channel.basic_reject(take(case, queue, auto_ack=False)[0].delivery_tag)
        becomes(lambda queue=queue: case.depth(queue), 120)
        before = export(case, queue)

        equal(ctl(case, "delete_messages", queue, "--message-id", "order-1"), "Deleted 1 of 120 messages")
        equal(ctl(case, "move_messages", queue, "--to", "parked", "--correlation-id", "batch-1", "--count", "3"), "Moved 3 of 119 messages")
        api(case, "POST", f"{queue}/jobs", 201, action="delete", message_id="order-25", correlation_id="batch-2")
        becomes(lambda queue=queue: [latest_job(case, queue)[field] for field in ["state", "message_id"]], ["completed", "order-25"])

        equal(export(case, queue), [line for line in before if int(line["payload"]) not in (1, 10, 11, 12, 25)])
        await_log(case, "queue job started", f"queue={queue}", "message_id=order-1")
    equal(numbers(export(case, "parked")), [10, 11, 12] * 3)


def test_a_held_message_is_found_by_an_export_and_counted_by_a_job(case: Case) -> None:
    for kind in KINDS:
        case.queue(kind, queue_type=kind)
        fill(case, kind, 3)
        take(case, kind, auto_ack=False)
        done = run_ctl(command(case, "delete_messages", kind, "--message-id", "order-0"), says="Consumers hold 1 of")
        equal(done.stdout.strip(), "Deleted 0 of 2 messages")
        equal([line["state"] for line in export(case, kind, "--message-id", "order-0")], ["unacknowledged"])


def test_an_export_has_the_selected_lines_of_a_full_one(case: Case) -> None:
    for kind in [*KINDS, "stream"]:
        case.queue(kind, queue_type=kind)
        # These fill several pages, of which most have no match.
        fill(case, kind, 200, padding=30_000)
        lines = export(case, kind)
        equal(numbers(lines), list(range(200)))

        equal(export(case, kind, "--message-id", "order-1", says="found 1, arrived 1, left behind 0"), [lines[1]])
        equal(export(case, kind, "--correlation-id", "batch-19", "--header", "odd=1"), lines[191::2])
        equal(export(case, kind, "--header", "odd=0", "--count", "60", says="found 60, arrived 60"), lines[:120:2])
        equal(export(case, kind, "--count", "1"), lines[:1])
        equal(export(case, kind, "--message-id", "order"), [])
        equal(download(case, f"{kind}/export?correlation_id=batch-19&header=odd%3D1&count=2"), lines[191:194:2])
        equal(download(case, f"{kind}/export?message_id=order-1&header=odd=1&header=absent=1"), [])


def test_an_export_selects_dead_letters_by_their_last_death(case: Case) -> None:
    case.queue("dead")
    for name, arguments in [("expiring", {"message_ttl": 0}), ("full", {"max_length": 0})]:
        case.queue(name, dead_letter_exchange="", dead_letter_routing_key="dead", **arguments)
        case.channel.basic_publish("", name, name)
    becomes(lambda: case.depth("dead"), 2)
    equal([line["payload"] for line in export(case, "dead", "--reason", "expired")], ["expiring"])
    equal([line["payload"] for line in download(case, "dead/export?origin=full")], ["full"])
    equal(download(case, "dead/export?origin=full&reason=expired"), [])


def test_the_ids_of_other_protocols_match_as_an_export_shows_them(case: Case) -> None:
    case.queue()
    case.channel.queue_bind("q", "amq.topic", "replies")
    unique = uuid.uuid4()
    shown = {"17": 17, unique.urn: unique, "long" * 100: "long" * 100, "binary": b"binary"}
    sender = case.proton().create_sender("/queues/q")
    for text, value in shown.items():
        sender.send(proton.Message(text.encode(), inferred=True, id=value, correlation_id=value))
    case.paho().publish("replies", "mqtt", CorrelationData=b"request-7")

    for text in shown:
        equal([line["payload"] for line in export(case, "q", "--correlation-id", text)], [text])
        assert ctl(case, "delete_messages", "q", "--message-id", text).startswith("Deleted 1 of")
    equal(ctl(case, "delete_messages", "q", "--correlation-id", "request-7"), "Deleted 1 of 1 messages")


def test_a_condition_that_is_unclear_selects_nothing(case: Case) -> None:
    case.queue(messages=2)
    for options in [["--message-id", ""], ["--correlation-id", ""], ["--message-id", "a", "--message-id", "b"], ["--header", "odd"]]:
        run_ctl(command(case, "delete_messages", "q", *options), status=64)
        equal(export(case, "q", *options, status=64), [])
    for field in ["message_id", "correlation_id"]:
        api(case, "POST", "q/jobs", 400, action="delete", **{field: ""})
    for query in ["message_id=", "messageid=a", "message_id=a&message_id=b", "header=a", "header=a=1&header=a=2", "count=0", "reason=x"]:
        api(case, "GET", f"q/export?{query}", 400)
    equal(case.depth(), 2)


def test_a_search_needs_the_read_permission(case: Case) -> None:
    case.queue(messages=1)
    ctl(case, "add_user", "writer", "writer")
    ctl(case, "set_user_tags", "writer", "management")
    case.permit("writer", read="^$")
    api(case, "GET", "q/export?count=1", 401, user="writer")
