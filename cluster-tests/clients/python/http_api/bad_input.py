"""Invalid requests get a 4xx that names the field, and change nothing."""

from http.client import HTTPConnection

from .case import FULL, Case, equal, has

MESSAGE = {"routing_key": "q", "payload": "", "payload_encoding": "string", "properties": {}}
PUBLISH = "POST exchanges/$//publish"
INVALID = [
    ("PUT queues/$/n", b"xx", "not_json"),
    ("PUT queues/$/n", b'{"a": "\xff"}', "not_json"),
    ("PUT queues/$/n", "{}", "doubly encoded"),
    ("PUT queues/$/n", b"[" * 100_000, "nested"),
    ("PUT queues/$/n", {"a": [0] * 100_001}, "values"),
    ("PUT queues/$/n", {"durable": "foo"}, "not_boolean: durable"),
    ("PUT queues/$/n", {"arguments": 1}, "arguments"),
    ("PUT queues/$/n", {"arguments": {"a": "x" * 200_000}}, "arguments"),
    ("PUT queues/$/n", {"arguments": {"x-max-length": "1"}}, "x-max-length"),
    ("PUT queues/$/n", {"node": "no@where"}, "no@where"),
    ("PUT queues/$/%FF", {}, "UTF-8"),
    ("PUT queues/$/%0A", {}, "line break"),
    ("PUT queues/$/" + "n" * 256, {}, "255"),
    ("PUT exchanges/$/n", {"type": "nope"}, "type"),
    ("POST bindings/$/e/amq.topic/q/q", {"routing_key": "k" * 256}, "routing_key"),
    ("DELETE queues/$/q?if-empty=yes", None, "if-empty"),
    (PUBLISH, {**MESSAGE, "payload": None}, "key_missing,payload"),
    (PUBLISH, {**MESSAGE, "payload": 1}, "payload_not_string"),
    (PUBLISH, {**MESSAGE, "payload": "!", "payload_encoding": "base64"}, "not_base64: payload"),
    (PUBLISH, {**MESSAGE, "properties": {"delivery_mode": "2"}}, "not_int: properties.delivery_mode"),
    (PUBLISH, {**MESSAGE, "properties": {"headers": {"a": [None]}}}, "null_not_allowed: properties.headers"),
    (PUBLISH, {**MESSAGE, "properties": {"expiration": "soon"}}, "expiration"),
    (PUBLISH, {**MESSAGE, "properties": {"user_id": "other"}}, "user_id"),
    (PUBLISH, {**MESSAGE, "properties": {"headers": {"CC": 1}}}, "CC"),
    ("POST queues/$/q/get", {"count": 1, "ackmode": "x"}, "reject_requeue_false"),
    ("POST queues/$/q/get", {"count": -1, "ackmode": "ack_requeue_true"}, "count"),
    ("POST queues/$/q/actions", {"action": "sync"}, "action"),
    ("GET queues/$/q/peek?count=101", None, "count"),
    ("GET queues?page=1&page_size=501", None, "page_size"),
    ("GET queues?page=a", None, "page"),
    ("GET queues?page=1&name=(&use_regex=true", None, "name"),
    ("GET overview?lengths_age=9999&lengths_incr=1", None, "lengths_age"),
    ("GET overview?lengths_age=9&lengths_incr=0", None, "lengths_incr"),
    ("GET definitions?download=a%0D%0Ab", None, "download"),
    ("GET health/checks/port-listener/x", None, "port"),
    ("PUT users/$", {"password": "p"}, "tags"),
    ("PUT users/$", {"password_hash": "!", "tags": ""}, "hash"),
    ("PUT permissions/absent/guest", FULL, "vhost"),
    ("PUT permissions/$/guest", {**FULL, "read": "("}, "regular expression"),
    ("PUT policies/$/p", {"pattern": "", "definition": {"foo": 1}}, "not recognised"),
    ("PUT policies/$/p", {"pattern": "", "definition": {"max-length": 1}, "priority": "1"}, "priority"),
    ("PUT vhost-limits/$/max-foo", {"value": 1}, "max-foo"),
    ("PUT feature-flags/absent/enable", {}, "absent"),
    ("POST definitions", {"users": [{"name": "half", "password": "p"}], "queues": [{"name": "n"}]}, "virtual host"),
    ("POST definitions", {"exchanges": [{"name": "n"}]}, "invalid_definitions_file"),
    ("POST definitions", b"{", "failed_to_parse_json"),
    ("POST definitions/$", [], "definitions"),
    ("POST definitions", b'{"parameters": [{"value":' + b"[" * 100_000, "recursion"),
]


def test_each_names_its_field(case: Case) -> None:
    case.queue("q")
    before = case.get("definitions")
    for request, body, word in INVALID:
        reason = case.expect(400, request, body)["reason"]
        assert word in reason, (request, reason)
    equal(case.get("definitions"), before)
    has(case.get("queues/$/q"), messages=0)


def test_unknown_paths_and_methods(case: Case) -> None:
    equal(case.expect(404, "GET nothing"), {"error": "Object Not Found", "reason": "Not Found"})
    equal(case.expect(404, "PUT queues/absent/q"), {"error": "not_found", "reason": "vhost_not_found"})
    case.expect(405, "DELETE queues/$/")
    equal(case.expect(200, "HEAD overview"), None)


def test_a_huge_body_leaves_the_connection_usable(case: Case) -> None:
    connection, sockets = HTTPConnection("127.0.0.1", case.port), set()
    for body, status in [(b" " * 20_000_001, 400), (b"{}", 204)]:
        connection.request("POST", "/api/definitions", body, {"authorization": case.authorization})
        sockets.add(connection.sock.getsockname())
        response = connection.getresponse()
        equal((response.status, b"size limit" in response.read()), (status, status == 400))
    equal(len(sockets), 1)
