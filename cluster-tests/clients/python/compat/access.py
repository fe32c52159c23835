"""Permissions hold on every way to a message, and for as long as the work goes on."""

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
