"""The management node: its resources and its link pairs."""

import base64
import hashlib
import uuid
from urllib.parse import quote

from proton import symbol, uint, ulong

from amqp10.case import Case, all_kinds, becomes, equal
from amqp10.raw import BODY, UNSETTLED, Pair, encode, make, properties, section

QUORUM = {"arguments": {"x-queue-type": "quorum"}}
STREAM = {"x-queue-type": "stream"}


def binding(source, queue="q", **fields):
    return {"source": source, "destination_queue": queue, **fields}


STATUSES = [
    ("PUT", "/queues/q", {}, 201, "'durable': True, 'auto_delete': False, 'exclusive': False, 'type': 'classic'"),
    ("PUT", "/queues/q", None, 200, "'name': 'q'"),
    ("PUT", "/queues/q", {"arguments": {"x-max-length": 1}}, 409, "x-max-length"),
    ("PUT", "/queues/q", {"exclusive": True}, 400, "locked"),
    ("PUT", "/queues/q", {"auto_delete": True}, 409, "auto_delete"),
    ("PUT", "/queues/l", {"arguments": {"x-max-length": uint(1)}}, 201, "x-max-length"),
    ("PUT", "/queues/l", {"arguments": {"x-max-length": ulong(1)}}, 200, "x-max-length"),
    ("PUT", "/queues/n", {"arguments": {"x-max-length": ulong(2**63)}}, 400, "unsupported argument"),
    ("PUT", "/queues/n", {"arguments": {"x-dead-letter-exchange": 1}}, 400, "string"),
    ("GET", "/queues/", None, 404, "no queue"),
    ("DELETE", "/queues/", None, 200, "message_count"),
    ("PUT", "/queues/q", {"unknown": 1}, 400, "bad queue property"),
    ("PUT", "/queues/q", {"durable": "yes"}, 400, "bad queue property"),
    ("PUT", "/queues/n", {"arguments": {"a": uuid.uuid4()}}, 400, "unsupported argument"),
    ("PUT", "/queues/n", {"auto_delete": True, **QUORUM}, 400, "auto-delete"),
    ("PUT", "/queues/n", {"arguments": {"x-queue-type": "other"}}, 409, "other"),
    ("PUT", "/queues/n", {"arguments": {"x-delivery-limit": 1}}, 409, "x-delivery-limit"),
    ("PUT", "/queues/s", {"auto_delete": True, "arguments": STREAM}, 400, "auto-delete"),
    ("PUT", "/queues/s", {"arguments": {"x-dead-letter-exchange": "x", **STREAM}}, 409, "x-dead-letter-exchange"),
    ("PUT", "/queues/s", {"arguments": STREAM}, 201, "'type': 'stream'"),
    ("PUT", "/queues/s", {"arguments": STREAM}, 200, "'replicas'"),
    ("DELETE", "/queues/s/messages", None, 400, "stream"),
    ("PUT", "/queues/..", {}, 201, "'..'"),
    ("PUT", "/queues/", {}, 400, "empty"),
    ("PUT", "/queues/a%0A", {}, 400, "LF"),
    ("PUT", "/queues/amq.x", {}, 403, "reserved"),
    ("GET", "/queues/n", None, 404, "no queue 'n'"),
    ("GET", "/queues/q", {"a": 1}, 400, "no body"),
    ("DELETE", "/queues/n", None, 200, "message_count"),
    ("DELETE", "/queues/n/messages", None, 404, "no queue"),
    ("POST", "/queues/q", None, 405, "GET, PUT, DELETE"),
    ("GET", "/foo", None, 404, "unknown resource"),
    (None, "/queues/q", None, 400, "subject"),
    *[("GET", uri, None, 400, "URI") for uri in ["👎", "/queues/a b", "/queues/%zz", "queues/q", ""]],
    ("PUT", "/exchanges/x", {"unknown": 1}, 400, "bad exchange property"),
    ("PUT", "/exchanges/amq.x", {}, 403, "reserved"),
    ("PUT", "/exchanges/", {}, 403, "default exchange"),
    ("DELETE", "/exchanges/amq.fanout", None, 403, "reserved"),
    ("PUT", "/exchanges/amq.direct", {}, 204, "None"),
    ("PUT", "/exchanges/amq.direct", {"type": "topic"}, 409, "type"),
    ("PUT", "/exchanges/amq.direct", {"type": "other"}, 400, "other"),
    ("GET", "/exchanges/amq.topic", None, 200, "'type': 'topic'"),
    ("POST", "/bindings", {"unknown": 1}, 400, "bad binding property"),
    ("POST", "/bindings", binding(""), 403, "default exchange"),
    ("POST", "/bindings", {"source": "amq.topic", "destination_exchange": ""}, 403, "default exchange"),
    ("POST", "/bindings", binding("amq.topic", "n"), 400, "no queue"),
    ("POST", "/bindings", binding("amq.headers", arguments={"x-match": "some"}), 400, "x-match"),
    ("POST", "/bindings", binding("n"), 400, "no exchange"),
    ("POST", "/bindings", binding("amq.topic", binding_key="a b.#"), 204, "None"),
    ("GET", "/bindings?src=amq.topic&dstq=q&key=a+b.%23", None, 200, "key=a%20b.%23;args='"),
    ("GET", "/bindings?src=amq.topic&dstq=q&key=a", None, 200, "[]"),
    ("GET", "/bindings?src=amq.topic&key=a", None, 400, "destination"),
    ("GET", "/bindings?src=none&dstq=none&key=a", None, 200, "[]"),
    ("GET", "/bindings?src=amq.topic&dstq=q&key=a&key=b", None, 400, "repeated"),
    ("DELETE", "/bindings/src=e;dstq=q;invalidkey=k;args=", None, 400, "bad binding path segment"),
    ("DELETE", "/bindings/src=e;dstq=q;key=k;args=", None, 204, "None"),
    ("GET", "/queues/private", None, 200, "'exclusive': True"),
    ("PUT", "/queues/private", {"exclusive": True}, 400, "locked"),
    ("DELETE", "/queues/private", None, 400, "locked"),
    ("DELETE", "/queues/private/messages", None, 400, "locked"),
    ("POST", "/bindings", binding("amq.topic", "private"), 400, "locked"),
    ("PUT", "/auth/tokens", b"token", 204, "None"),
    ("PUT", "/auth/tokens", "token", 400, "binary"),
]


def test_statuses(case):
    manage = Pair(case.raw())
    case.channel.queue_declare("private", exclusive=True)
    for *request, status, text in STATUSES:
        got = manage(*request)
        assert (got, manage.correlation) == (status, "id") and text in str(manage.body), (request, got, manage.body)
    case.ctl("set_vhost_limits", "-p", case.vhost, '{"max-queues": 1}')
    equal((manage("PUT", "/queues/n"), f"'{case.vhost}' (1)" in manage.body), (403, True))


@all_kinds
def test_names_with_special_characters(case):
    raw, name = case.raw(), "my queue ~!@#$%^&*()_+🙈/;=?\"'[]"
    manage, part = Pair(raw), quote(name, safe="")
    equal(manage("PUT", f"/queues/{part}", {"arguments": {"x-queue-type": case.kind}}), 201)
    equal(manage("PUT", f"/exchanges/{part}"), 204)
    equal(manage("POST", "/bindings", binding(name, name, binding_key=name)), 204)
    link = raw.sender(f"/exchanges/{part}/{part}")
    equal((raw.publish(link).kind, case.depth(name)), ("accepted", 1))
    equal(manage("DELETE", f"/bindings/src={part};dstq={part};key={part};args="), 204)
    equal(raw.publish(link).kind, "released")
    equal((manage("DELETE", f"/queues/{part}/messages"), manage.body), (200, {"message_count": 1}))
    equal([manage(method, f"/queues/{part}") for method in ["DELETE", "GET"]], [200, 404])


def test_a_location_deletes_one_binding_through_any_node(case):
    raw, arguments, query = case.raw(), {"b": True, "n": uint(1), "s": "t"}, "/bindings?src=amq.headers&dstq=q&key="
    manage, link = Pair(raw), raw.sender("/exchanges/amq.headers")
    case.queue()
    for table in [arguments, {"other": 1}]:
        equal(manage("POST", "/bindings", binding("amq.headers", arguments=table)), 204)
    equal([raw.publish(link, section(0x74, h) + BODY).kind for h in [arguments, {"b": True}]], ["accepted", "released"])
    digest = base64.urlsafe_b64encode(hashlib.sha256(b"\1bt\1\1ni\0\0\0\1\1sS\0\0\0\1t").digest()[:12]).decode()
    location = f"/bindings/src=amq.headers;dstq=q;key=;args={digest}"
    manage("GET", query)
    equal(repr({found["location"]: found["arguments"] for found in manage.body}[location]), repr(arguments))
    other = Pair(case.raw(2))
    equal((other("DELETE", location), other("GET", query)), (204, 200))
    equal([found["arguments"] for found in other.body], [{"other": 1}])


def test_an_exclusive_queue_goes_with_its_connection(case):
    owner, other = Pair(case.raw()), Pair(case.raw())
    equal(owner("PUT", "/queues/q", {"exclusive": True}), 201)
    owner.raw.socket.close()
    becomes(lambda: other("GET", "/queues/q"), 404)


def test_requests_run_in_order_within_their_credit(case):
    manage = Pair(case.raw())
    for method, status in [("PUT", 201), ("DELETE", 200)]:
        for name in "abcdefgh":
            manage.send(method, f"/queues/{name}", id=name)
        equal([(manage.response(), manage.correlation) for _ in range(8)], [(status, name) for name in "abcdefgh"])
        equal(manage.raw.expect("flow", handle=manage.requests).credit, 8)
    for _ in range(9):
        manage.send("GET", "/queues/a")
    equal(manage.raw.condition("end"), "link:transfer-limit-exceeded")


def test_halves_attach_and_detach_independently(case):
    raw = case.raw()
    manage = Pair(raw)
    for fields in [{"properties": None}, {"properties": {symbol("paired"): False}}, {"mode": UNSETTLED}]:
        equal(raw.refusal(False, "/management", **Pair.options(**fields)), "invalid-field")
    equal(raw.refusal(True, "/management", **Pair.options()), "precondition-failed")
    raw.detach(manage.requests)
    equal(raw.refusal(False, "/management", **Pair.options(source=make("source", address="x"))), "precondition-failed")
    manage.requests = raw.sender("/management", **Pair.options())
    raw.detach(manage.responses)
    manage.responses = raw.receiver("/management", 1, **Pair.options())
    equal(manage("PUT", "/queues/q"), 201)


def test_a_request_needs_credit_for_its_response(case):
    for credit in [0, 5]:
        manage = Pair(case.raw(), 0)
        manage.raw.flow(handle=manage.responses, credit=credit, drain=True)
        manage.send("PUT", "/queues/q")
        equal(manage.raw.condition("end"), "precondition-failed")
    equal(Pair(case.raw())("GET", "/queues/q"), 404)


def test_a_drain_is_answered_behind_pending_responses(case: Case) -> None:
    raw = case.raw()
    manage = Pair(raw, 5)
    for name in "ab":
        manage.send("PUT", f"/queues/{name}")
    raw.flow(handle=manage.responses, credit=5, drain=True)
    flow = raw.expect("flow", handle=manage.responses)
    equal((len(raw.seen("transfer")), flow.count, flow.credit, flow.available), (2, 5, 0, 0))


def test_a_new_response_link_gets_no_response_of_the_old_one(case: Case) -> None:
    raw = case.raw()
    manage = Pair(raw)
    manage.send("PUT", "/queues/q", id="old")
    raw.send("detach", handle=manage.responses, closed=True)
    manage.responses = raw.receiver("/management", 1, **Pair.options())
    equal((manage("GET", "/queues/q", id="new"), manage.correlation), (200, "new"))


def test_a_response_obeys_the_window_and_the_size_limit(case):
    raw, other = case.raw(window=0), Pair(case.raw())
    manage = Pair(raw, max_size=ulong(10_000))
    manage.send("PUT", "/exchanges/x")
    raw.echo()
    becomes(lambda: other("GET", "/exchanges/x"), 200)
    raw.echo()
    equal(raw.backlog, [])
    raw.window = 5
    raw.flow()
    equal(manage.response(), 204)
    request = properties(id="id", to="/queues/q", subject="PUT", reply_to="$me")
    request += section(0x77, {"arguments": {f"a{n}": "v" * 1000 for n in range(20)}})
    for at in range(0, len(request), 4200):
        raw.transfer(manage.requests, request[at : at + 4200], more=at + 4200 < len(request))
    equal((raw.expect("disposition").state.kind, raw.condition("detach")), ("accepted", "link:message-size-exceeded"))
    equal((other("GET", "/queues/q"), raw.echo().window), (200, 400))


def test_request_messages(case):
    manage, path = Pair(case.raw()), case.queue()
    head, null = properties(id="id", to=path, subject="GET", reply_to="$me"), section(0x77, None)
    for request in [null + head, head, encode(make("header")) + section(0x72, {}) + head + null + section(0x78, {})]:
        manage.raw.transfer(manage.requests, request, settled=True)
        equal(manage.response(), 200)
    for message_id in [ulong(1), uuid.uuid4(), b"id", "id"]:
        equal((manage("GET", path, id=message_id), repr(manage.correlation)), (200, repr(message_id)))
    equal([manage("GET", path, id=None), manage("GET", path, reply_to="x")], [400, 400])
    manage.raw.transfer(manage.requests, b"\x41", settled=True)
    equal(manage.raw.condition("detach"), "decode-error")


def test_a_repeated_key_is_refused(case: Case) -> None:
    manage, twice = Pair(case.raw()), {"durable": True, "DURABLE": False}
    for body in [twice, {"arguments": twice}]:
        request = properties(id="id", to="/queues/q", subject="PUT", reply_to="$me") + section(0x77, body)
        manage.raw.transfer(manage.requests, request.replace(b"DURABLE", b"durable"), settled=True)
        equal((manage.response(), "repeated" in manage.body), (400, True))


def test_permissions(case):
    case.queue(dead_letter_exchange="dlx")
    case.queue("writable")
    case.permit("guest", configure="^q", write="^(q|writable)", read="^(q|amq)")
    case.ctl("set_topic_permissions", "-p", case.vhost, "guest", "amq.topic", "^a", "^a")
    dead_letters = {"arguments": {"x-dead-letter-exchange": "dlx"}}
    for request in [
        ("PUT", "/queues/writable2"),
        ("PUT", "/queues/q2", dead_letters),
        ("GET", "/queues/other"),
        ("DELETE", "/queues/writable/messages"),
        ("POST", "/bindings", binding("amq.topic", binding_key="b")),
    ]:
        manage = Pair(case.raw())
        manage.send(*request)
        equal(manage.raw.condition("end"), "unauthorized-access")
    manage = Pair(case.raw())
    equal([manage("GET", f"/queues/{name}") for name in ["writable", "writable2", "q2"]], [200, 404, 404])
    equal(manage("PUT", "/queues/q", dead_letters), 200)
    equal(manage("POST", "/bindings", binding("amq.direct", binding_key="b")), 204)


def test_one_of_many_concurrent_declares_creates_the_queue(case):
    pairs = [Pair(case.raw(node)) for node in range(50)]
    for manage in pairs:
        manage.send("PUT", "/queues/q", QUORUM)
        manage.raw.read(0)
    equal(sorted(manage.response() for manage in pairs), [200] * 49 + [201])
