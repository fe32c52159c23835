"""Atomic commits with pika and STOMP. Node 0 leads the queues, workers use node 1, and node 2 is asked about health."""

import json
import socket
from pathlib import Path
from typing import Any

import pika
import pytest
from gates.clients import bodies, http, is_withheld, quorum, refused
from harness.ctl import run_ctl
from harness.wait import eventually
from mqtt.case import Case, becomes, equal
from pika.adapters.blocking_connection import BlockingChannel
from scenario import get_within
from stomp_cases.raw import TIMEOUT, Raw

MEBIBYTE = 1 << 20


def set_policy(case: Case, name: str, pattern: str, definition: dict[str, Any]) -> None:
    case.ctl("set_policy", "-p", case.vhost, name, pattern, json.dumps(definition))


def begin(case: Case, *queues: str) -> BlockingChannel:
    """Opens a transaction that acknowledges one message of each queue."""
    channel = case.pika(1).connection.channel()
    channel.tx_select()
    for queue in queues:
        method, _, _ = get_within(channel, queue, TIMEOUT)
        channel.basic_ack(method.delivery_tag)
    return channel


def begin_over_stomp(case: Case, *queues: str, then_requeue: bool = False) -> Raw:
    """Opens the transaction `t`, which acknowledges one message of each queue and sends a result."""
    client = Raw(socket.create_connection(("127.0.0.1", case.nodes[1]["stomp"]), TIMEOUT))
    case.callback(client.close)
    client.connect(host=case.vhost, login="guest", passcode="guest")
    client.send("BEGIN", transaction="t")
    for queue in queues:
        client.send("SUBSCRIBE", id=queue, destination=f"/amq/queue/{queue}", ack="client-individual")
        delivery = client.expect("MESSAGE").headers["ack"]
        client.send("ACK", id=delivery, transaction="t")
        if then_requeue:
            client.send("NACK", id=delivery)
            client.expect("MESSAGE", redelivered="true")
    client.send("SEND", b"result", destination="/amq/queue/results", transaction="t")
    return client


def assert_refused(channel: BlockingChannel, reason: str) -> None:
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match=reason) as closed:
        channel.tx_commit()
    equal(closed.value.reply_code, 406)


def findings(case: Case, problem: str) -> list[tuple[list[str], str]]:
    """The queues and the reason of each finding that concerns the case's virtual host."""
    found = []
    for finding in http(case, "health/findings")["findings"]:
        queues = [queue["name"] for queue in finding["queues"] if queue["vhost"] == case.vhost]
        if finding["problem"] == problem and queues:
            found.append((queues, finding["reason"]))
    return found


def await_finding(case: Case, problem: str) -> tuple[list[str], str]:
    found = []

    def is_reported() -> bool:
        found.extend(findings(case, problem))
        return bool(found)

    assert eventually(is_reported, 2 * TIMEOUT, every=0.5), f"health does not report {problem}"
    return found[0]


def test_results_reach_each_type_of_queue_unchanged_and_in_order(case: Case) -> None:
    quorum(case, "jobs", messages=1, atomic_commit=True)
    case.keep_one_copy("^local$")
    for kind in ["local", "classic", "quorum", "stream"]:
        case.queue(kind, queue_type=kind.replace("local", "classic"))
        case.channel.queue_bind(kind, "amq.direct", "key")
    committed = case.metric("warren_atomic_commits_total")

    worker = begin(case, "jobs")
    returned = []
    worker.add_on_return_callback(lambda _channel, _method, _properties, body: returned.append(body))
    for body in "abc":
        worker.basic_publish("amq.direct", "key", body, pika.BasicProperties(headers={"step": 1}, delivery_mode=2))
    worker.basic_publish("amq.direct", "unbound", "no route", mandatory=True)
    worker.tx_commit()
    worker.connection.process_data_events()
    equal(returned, [b"no route"])
    equal(case.metric("warren_atomic_commits_total"), committed + 1)

    for kind, arguments in [("local", {}), ("classic", {}), ("quorum", {}), ("stream", {"x-stream-offset": "first"})]:
        reader = case.pika(2)
        reader.basic_qos(prefetch_count=10)
        deliveries = reader.consume(kind, arguments=arguments, inactivity_timeout=TIMEOUT)
        for expected in [b"a", b"b", b"c"]:
            method, properties, body = next(deliveries)
            properties.headers.pop("x-stream-offset", None)
            equal((body, method.exchange, method.routing_key), (expected, "amq.direct", "key"))
            equal(properties.headers, {"step": 1})
    becomes(lambda: case.queues("messages"), {"jobs": 0, "local": 3, "classic": 3, "quorum": 3, "stream": 3})


def test_a_rollback_keeps_the_job_and_a_rejection_commits_with_its_result(case: Case) -> None:
    quorum(case, "jobs", messages=1, atomic_commit=True)
    quorum(case, "results")
    worker = begin(case, "jobs")
    worker.basic_publish("", "results", "rolled back")
    worker.tx_rollback()

    worker.basic_reject(1, requeue=False)
    worker.basic_publish("", "results", "failed")
    worker.tx_commit()
    equal(bodies(case, 1, "results"), ["failed"])
    becomes(lambda: case.queues("messages_dropped"), {"jobs": 1, "results": 0})


def test_a_commit_that_settles_two_queues_is_refused_and_reported(case: Case) -> None:
    set_policy(case, "once", "^jobs$", {"atomic-commit": True})
    for queue in ["jobs", "other"]:
        quorum(case, queue, messages=1)
    quorum(case, "results")
    refusals = case.metric("warren_atomic_commits_refused_total")

    worker = begin(case, "jobs", "other")
    worker.basic_publish("", "results", "refused")
    assert_refused(worker, "another queue")
    becomes(lambda: case.queues("messages_ready"), {"jobs": 1, "other": 1, "results": 0})
    equal(case.metric("warren_atomic_commits_refused_total"), refusals + 1)
    queues, reason = await_finding(case, "commits_refused")
    assert queues == ["jobs"] and "another queue" in reason, (queues, reason)

    case.ctl("clear_policy", "-p", case.vhost, "once")
    worker = begin(case, "jobs", "other")
    worker.basic_publish("", "results", "not atomic")
    worker.tx_commit()
    equal(bodies(case, 1, "results"), ["not atomic"])


def test_a_commit_is_limited_in_publishes_and_bytes_unless_it_has_one_message(case: Case) -> None:
    def publishing(count: int, size: int) -> BlockingChannel:
        worker = begin(case, "jobs")
        for _ in range(count):
            worker.basic_publish("", "results", bytes(size))
        return worker

    quorum(case, "jobs", messages=2, atomic_commit=True)
    quorum(case, "results")
    assert_refused(publishing(1001, 1), "more than 1000 publishes")
    assert_refused(publishing(2, 2 * MEBIBYTE + 1), "exceed 4194304 bytes")
    publishing(1000, 1).tx_commit()
    publishing(1, 5 * MEBIBYTE).tx_commit()
    becomes(lambda: case.queues("message_bytes"), {"jobs": 0, "results": 1000 + 5 * MEBIBYTE})


def test_stomp_commits_atomically_or_is_refused(case: Case) -> None:
    quorum(case, "jobs", messages=1, atomic_commit=True)
    quorum(case, "other", messages=1)
    quorum(case, "results")
    committed = case.metric("warren_atomic_commits_total")

    worker = begin_over_stomp(case, "jobs", "other")
    worker.send("COMMIT", transaction="t")
    error = worker.expect("ERROR")
    assert b"another queue" in error.body, error
    becomes(lambda: case.queues("messages_ready"), {"jobs": 1, "other": 1, "results": 0})

    begin_over_stomp(case, "jobs").call("COMMIT", transaction="t")
    becomes(lambda: case.queues("messages"), {"jobs": 0, "other": 1, "results": 1})
    equal(case.metric("warren_atomic_commits_total"), committed + 1)


def test_stomp_publishes_no_result_for_a_job_that_was_requeued_outside_the_transaction(case: Case) -> None:
    quorum(case, "jobs", messages=1, atomic_commit=True)
    quorum(case, "results")
    worker = begin_over_stomp(case, "jobs", then_requeue=True)
    worker.send("COMMIT", transaction="t")
    error = worker.expect("ERROR")
    assert b"no longer held" in error.body, error
    becomes(lambda: case.queues("messages_ready"), {"jobs": 1, "results": 0})


def test_other_queue_types_refuse_the_argument_and_are_named_under_the_policy(case: Case) -> None:
    set_policy(case, "once", "", {"atomic-commit": True})
    quorum(case, "quorum")
    for kind in ["classic", "stream"]:
        arguments = {"x-queue-type": kind, "x-atomic-commit": True}
        refused(case, 406, "of queue type", BlockingChannel.queue_declare, kind, durable=True, arguments=arguments)
        case.queue(kind, queue_type=kind)
    becomes(lambda: [queues for queues, _ in findings(case, "not_atomic")], [["classic", "stream"]])


def test_definitions_with_an_argument_that_release_0_6_ignored_are_imported(case: Case, tmp_path: Path) -> None:
    values = {"classic": True, "stream": True, "quorum": "yes"}
    queues = [{"vhost": case.vhost, "name": kind, "type": kind, "arguments": {"x-atomic-commit": value}} for kind, value in values.items()]
    definitions = tmp_path / "definitions.json"
    definitions.write_text(json.dumps({"queues": queues}))

    ended = run_ctl(case.nodes[0]["ctl"], "import_definitions", definitions)
    equal((ended.stdout + ended.stderr).count("is imported, but x-atomic-commit has no effect"), len(values))
    becomes(case.queues, {kind: kind for kind in values})


def test_a_small_result_does_not_overtake_one_that_has_no_room(case: Case) -> None:
    quorum(case, "jobs", messages=1, atomic_commit=True)
    quorum(case, "free")
    large = "x" * 100
    case.queue("full", messages=1, max_length_bytes=len(large), overflow="reject-publish")
    worker = begin(case, "jobs")
    for queue, body in [("full", large), ("full", "small"), ("free", "last")]:
        worker.basic_publish("", queue, body)
    worker.tx_commit()

    equal(bodies(case, 1, "free"), ["last"])
    equal(bodies(case, 3, "full"), ["0", large, "small"])


def test_results_wait_for_a_full_target_where_operators_see_them(case: Case) -> None:
    quorum(case, "jobs", messages=2, atomic_commit=True)
    quorum(case, "free")
    case.queue("full", messages=1, max_length=1, overflow="reject-publish")
    worker = begin(case, "jobs")
    for queue in ["full", "free"]:
        worker.basic_publish("", queue, "result")
    worker.tx_commit()
    equal(bodies(case, 1, "free"), ["result"])

    # The result outlasts a purge, and keeps the empty queue from being deleted.
    case.channel.queue_purge("jobs")
    becomes(lambda: case.queues("results_waiting")["jobs"], 1)
    fields = ["messages", "results_waiting", "result_bytes_waiting"]
    becomes(lambda: list(map(http(case, "queues/{}/jobs").get, fields)), [0, 1, len("result")])
    ended = run_ctl(case.nodes[1]["ctl"], "delete_queue", "-p", case.vhost, "jobs", "--if-empty", status=None)
    assert ended.returncode != 0 and "not empty" in ended.stderr, ended

    case.ctl("set_vhost_limits", "-p", case.vhost, json.dumps({"max-bytes": MEBIBYTE}))
    used = f'warren_vhost_quota_used_bytes{{vhost="{case.vhost}"}} {len("0") + len("result")}'
    becomes(lambda: [line for line in case.ctl("metrics").splitlines() if "quota_used_bytes{" in line], [used])
    queues, reason = await_finding(case, "results_stalled")
    assert queues == ["jobs"] and "'full'" in reason, (queues, reason)
    equal(findings(case, "outbox_stalled"), [])

    equal(bodies(case, 2, "full"), ["0", "result"])
    becomes(lambda: case.queues("results_waiting")["jobs"], 0)
    becomes(lambda: findings(case, "results_stalled"), [])
    assert is_withheld(case, "full")
