"""Permissions hold on every way to a message, and for as long as the work goes on."""

import json
from concurrent.futures import ThreadPoolExecutor
from http.client import IncompleteRead

import pika
import pytest
from mqtt.case import becomes

from compat.api import add_user, call, change


def test_delayed_messages_are_only_for_those_who_may_read_all_topics(case):
    assert case.paho(node=0).publish("$delayed/600/bob/door", "code 4711") == 0
    add_user(case, "ann")
    queue = "queues/{}/amq.delayed.amq.topic"
    change(case, "PUT", "topic-permissions/{}/ann", {"exchange": "amq.topic", "write": "^ann", "read": "^ann"})
    for method, path, body in [
        ("GET", "/peek", None),
        ("GET", "/export", None),
        ("POST", "/get", {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}),
        ("POST", "/jobs", {"action": "delete"}),
        ("PUT", "/pause", None),
        ("DELETE", "/contents", None),
        ("DELETE", "", None),
    ]:
        assert call(case, method, queue + path, body, "ann").status in (401, 403), (method, path)

    change(case, "PUT", "topic-permissions/{}/ann", {"exchange": "amq.topic", "write": "^ann", "read": ".*"})
    assert b"code 4711" in call(case, "GET", queue + "/export", user="ann").read()


def fill(case, count, size):
    case.queue(queue_type="classic")
    for _ in range(count):
        case.channel.basic_publish("", "q", b"x" * size, pika.BasicProperties(delivery_mode=2))


def test_an_export_breaks_off_when_its_rights_end(case):
    # More than the sockets hold.
    fill(case, 32, 1 << 20)
    for withdrawal in [
        ("DELETE", "users/eve"),
        ("PUT", "users/eve", {"password": "eve", "tags": ""}),
        ("PUT", "permissions/{}/eve", {"configure": ".*", "write": ".*", "read": "^other"}),
    ]:
        add_user(case, "eve")
        download = call(case, "GET", "queues/{}/q/export", user="eve")
        assert download.status == 200
        change(case, *withdrawal)
        with pytest.raises((IncompleteRead, ConnectionError)):
            download.read()
    case.channel.queue_delete("q")


def test_jobs_end_when_their_user_is_demoted(case):
    fill(case, 64, 256 << 10)
    add_user(case, "joe", "administrator")
    change(case, "PUT", "backups/by-joe", {"rate": 1}, "joe")
    change(case, "POST", "queues/{}/q/jobs", {"action": "delete", "rate": 1}, "joe")
    change(case, "PUT", "users/joe", {"password": "joe", "tags": ""})
    becomes(lambda: json.load(call(case, "GET", "queues/{}/q/jobs"))[0]["state"], "failed")
    becomes(lambda: "lost a tag" in str(json.load(call(case, "GET", "backups/by-joe"))["job"]["error"]), True)


def test_an_import_of_definitions_ends_when_its_user_is_deleted(case):
    # Each of these is a write of its own, and all are planned before the first one.
    limits = [{"component": "vhost-limits", "name": "limits", "value": {"max-queues": 100 + n}} for n in range(5_000)]
    add_user(case, "ida", "administrator")
    with ThreadPoolExecutor() as pool:
        reply = pool.submit(call, case, "POST", "definitions/{}", {"parameters": limits, "queues": [{"name": "last"}]}, "ida")
        becomes(lambda: reply.done() or bool(json.load(call(case, "GET", "vhost-limits/{}"))), True)
        assert not reply.done(), reply.result().read()
        change(case, "DELETE", "users/ida")
        assert reply.result().status == 401
    assert call(case, "GET", "queues/{}/last").status == 404


def test_an_import_that_demotes_its_own_user_is_finished(case):
    add_user(case, "ina", "administrator")
    document = {"users": [{"name": "ina", "password": "ina", "tags": ""}], "queues": [{"vhost": case.vhost, "name": "last", "durable": True}]}
    change(case, "POST", "definitions", document, "ina")
    assert call(case, "GET", "queues/{}/last").status == 200
