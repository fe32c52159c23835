"""Who may do what."""

import re
from dataclasses import replace

import pika
from harness.api import basic
from scenario import collect

from .case import Case, becomes, equal, has

REPLY_TO = "amq.rabbitmq.reply-to"
TAGS = ["other", "management", "policymaker", "monitoring", "administrator"]
# The first match gives the tag that a route must require. Stated here, so that the server's table is not its own judge.
RULES = [
    (r"GET /(auth|openapi.json)$|\w+ /login$|GET /health/checks/(is-in-|is-primary|below-|ready-|reached-)", "anyone"),
    (r"GET /health/checks/metadata-store/leader$", "anyone"),
    (r"POST /oauth/(authorize|callback|refresh|logout)$", "anyone"),
    (r"GET /(nodes|cluster$|cluster/|history$|standby$|raft|auth/attempts|shovels|federation-links)", "monitoring"),
    (r"GET /moves$", "monitoring"),
    (r"GET /(policies|operator-policies|users/.*/queues)", "management"),
    (r"\w+ /(policies|parameters|shovels|federation-links)|GET /global-parameters", "policymaker"),
    (r"\w+ /(user|definitions|all-conf|auth/|.*permissions)|(POST|DELETE) /queues/quorum/", "administrator"),
    (r"POST /policy-preview/", "policymaker"),
    (r"\w+ /(backups|backup-schedule|quarantine)|POST /queues/.*/(import|take)$", "administrator"),
    (r"GET /(config/|metadata($|/))|POST .*/actions$", "administrator"),
    (r"DELETE /connections/username/", "administrator"),  # Of another user.
    (r"GET |\w+ /(queues|exchanges|bindings|connections|v2|stream)/", "management"),
    (r"", "administrator"),
]


def routes(case: Case) -> list[tuple[str, str, str]]:
    paths = case.expect(200, "GET openapi.json", authorization="")["paths"]
    pairs = [(method.upper(), path) for path, methods in paths.items() for method in methods]
    return [(*pair, next(tag for rule, tag in RULES if re.match(rule, " ".join(pair)))) for pair in pairs]


def fill(path: str, vhost: str) -> str:
    return re.sub(r"{\w+}", "absent", path[1:].replace("{vhost}", vhost))


def admits(required: str, tag: str) -> bool:
    return required in ("anyone", tag) or tag == "administrator" or (required == "management" and tag in TAGS[1:])


def test_every_route_requires_its_tag(case: Case) -> None:
    users = {tag: case.user(tag, tag) for tag in TAGS} | {"nobody": replace(case.on(0), authorization="")}
    wrong, table = [], routes(case)
    for method, path, required in table:
        for tag, user in users.items():
            # Nothing changes: the objects are absent and the body is invalid.
            status = user.send(method, fill(path, "absent" if required == "administrator" else "$"), b"x").status
            if (status not in (401, 403)) != admits(required, tag) or status == 500:
                wrong.append((method, path, tag, status))
    assert len(table) > 150
    equal(wrong, [])


def test_every_route_requires_access_to_its_vhost(case: Case) -> None:
    users = {tag: case.user(tag, tag, None) for tag in TAGS[1:4]}
    for method, path, _ in routes(case):
        for tag, user in users.items():
            if "{vhost}" in path and (tag, method) != ("monitoring", "GET"):
                user.expect(403 if path.startswith("/v2") else 401, f"{method} {fill(path, '$')}")


def test_no_listing_shows_a_foreign_vhost(case: Case) -> None:
    outsider, monitor = case.user("o", "policymaker", None), case.user("m", "monitoring", None)
    case.queue("hidden")
    case.expect(201, "PUT policies/$/hidden", {"pattern": "x", "definition": {"max-length": 1}})
    case.expect(204, "PUT vhost-limits/$/max-queues", {"value": 9})
    case.channel().basic_consume("hidden", print)
    for method, path, _ in routes(case):
        if method == "GET" and "{" not in path:
            assert f'"{case.vhost}"'.encode() not in outsider.send(method, path[1:]).body, path
    equal(set(outsider.get("overview")["object_totals"].values()), {0})
    equal(outsider.names("users/guest/queues"), [])
    assert "hidden" in monitor.names("users/guest/queues")
    assert "hidden" in monitor.names("queues")
    monitor.expect(401, "GET queues/$/hidden/peek")


def test_permissions_bind_administrators_too(case: Case) -> None:
    case.queue("q")
    user = case.user("a", "administrator", {"configure": "", "write": "", "read": ""})
    for request in [
        "PUT queues/$/n",
        "DELETE queues/$/q",
        "DELETE queues/$/q/contents",
        "GET queues/$/q/peek",
        "GET stream/$/q/tracking",
        "PUT exchanges/$/n",
        "POST bindings/$/e/amq.topic/q/q",
        "POST queues/$/q/get",
    ]:
        user.expect(401, request, {"count": 1, "ackmode": "ack_requeue_true"})
    user.publish("q", status=401)
    user.expect(403, "PUT v2/vhosts/$/queues/n")


def test_policymakers_cannot_lift_limits(case: Case) -> None:
    user = case.user("p", "policymaker")
    user.expect(401, "PUT parameters/vhost-limits/$/limits", {"value": {"max-queues": -1}})
    policy = {"pattern": ".", "priority": 1, "definition": {"max-length": 1}}
    user.expect(401, "PUT parameters/operator_policy/$/p", {"value": policy})
    user.expect(201, "PUT policies/$/p", policy)


def test_the_initial_data_show_only_what_the_user_may_see(case: Case) -> None:
    seen = case.user("i", "management").get("init")
    equal(([vhost["name"] for vhost in seen["vhosts"]], seen["nodes"]), ([case.vhost], None))
    equal(seen["settings"]["cluster_name"], case.get("cluster-name")["name"])
    equal(len(case.get("init")["nodes"]), len(case.nodes))


def test_a_password_stays_unless_the_request_clears_it(case: Case) -> None:
    user = case.user("u", "management")
    case.expect(204, "PUT users/$-u", {"tags": "monitoring"})
    has(user.get("whoami"), tags=["monitoring"])
    case.expect(204, "POST definitions", {"users": [{"name": f"{case.vhost}-u", "tags": ["management"]}]})
    has(user.get("whoami"), tags=["management"])
    case.expect(204, "PUT users/$-u", {"tags": "management", "password_hash": ""})
    user.expect(401, "GET whoami")


def test_a_request_through_a_proxy_is_not_from_loopback(case: Case) -> None:
    for header in ["Forwarded", "X-Forwarded-For"]:
        assert "loopback_users.guest" in case.expect(401, "GET whoami", **{header: "127.0.0.1"})["reason"]
    case.user("u", "management").expect(200, "GET whoami", Forwarded="for=192.0.2.1")


def test_a_request_for_a_foreign_host_is_not_from_loopback(case: Case) -> None:
    assert "loopback_users.guest" in case.expect(401, "GET whoami", Host="rebound.test:15672")["reason"]
    case.expect(200, "GET whoami", Host="localhost:15672")


def test_only_the_command_line_changes_a_protected_user(case: Case) -> None:
    user, name = case.user("p", "management,protected"), f"{case.vhost}-p"
    case.user("other", "")
    record = case.get("users/$-p")
    for request, body in [
        ("PUT users/$-p", {"password": "new", "tags": "protected"}),
        ("DELETE users/$-p", None),
        ("POST users/bulk-delete", {"users": [f"{case.vhost}-other", name]}),
        ("POST definitions", {"users": [record | {"tags": ["management"]}]}),
        ("POST definitions", {"users": [{"name": name, "tags": record["tags"], "password": "new"}]}),
    ]:
        assert "Protected users cannot be modified" in case.expect(400, request, body)["reason"]
    case.expect(200, "GET users/$-other")
    for unchanged in [record, {"name": name, "tags": "protected,management", "password": "secret"}]:
        case.expect(204, "POST definitions", {"users": [unchanged]})
    user.expect(200, "GET whoami")
    case.ctl(0, "change_password", name, "new")
    case.ctl(0, "delete_user", name)
    case.expect(404, "GET users/$-p")


def test_a_direct_reply_stays_in_its_vhost(case: Case) -> None:
    requester, replies = case.channel(), []
    requester.confirm_delivery()
    requester.queue_declare("requests", durable=True)
    requester.basic_consume(REPLY_TO, lambda *delivery: replies.append(delivery[3]), auto_ack=True)
    requester.basic_publish("", "requests", b"", pika.BasicProperties(reply_to=REPLY_TO))
    address = requester.basic_get("requests", auto_ack=True)[1].reply_to
    for node in [0, 1]:
        outside = replace(case.on(node), vhost="%2F")
        equal(outside.publish(address, "outside"), {"routed": False})
        outside.expect(404, f"GET v2/vhosts/$/queues/{address}")
        case.on(node).expect(200, f"GET v2/vhosts/$/queues/{address}")
        case.on(node).publish(address, "inside")
    collect(requester.connection, replies, 2, 30)
    equal(replies, [b"inside"] * 2)


def test_refusals_say_why(case: Case) -> None:
    challenge = case.send("GET", "whoami", authorization="")
    equal((challenge.status, challenge.headers["www-authenticate"].split()[0], challenge.body), (401, "Basic", b""))
    assert "www-authenticate" not in case.send("GET", "whoami", authorization="", x_requested_with="ui").headers
    attempts = f"auth/attempts/{case.nodes[0]['name']}"
    case.on(1).expect(204, f"DELETE {attempts}")
    for wrong in [basic("guest:x"), "Basic !", "Bearer warren.AAAA", "Bearer x"]:
        has(case.expect(401, "GET whoami", authorization=wrong), error="not_authorized", reason="Login failed")
    has(case.user("m", "management").expect(401, "GET users"), error="not_authorised", reason="Not administrator user")
    case.channel()
    counts = {row["protocol"]: row for row in case.get(attempts)}
    equal((counts["http"]["auth_attempts_failed"], counts["amqp091"]["auth_attempts_succeeded"]), (4, 1))


def test_logins_are_counted_by_source(case: Case) -> None:
    sources = f"auth/attempts/{case.nodes[1]['name']}/source"
    case.expect(204, f"DELETE {sources}")
    for user, password, status in [("guest", "guest", 200), ("guest", "x", 401), ("n" * 5000, "x", 401)]:
        case.on(1).expect(status, "GET whoami", authorization=basic(f"{user}:{password}"))
    case.channel(1)
    fields = ["remote_address", "username", "protocol", "auth_attempts", "auth_attempts_failed"]
    equal(
        [[row[field] for field in fields] for row in case.get(sources)],
        [
            ["127.0.0.1", "guest", "amqp091", 1, 0],
            ["127.0.0.1", "guest", "http", 2, 1],
            ["127.0.0.1", "n" * 255, "http", 1, 1],
        ],
    )
    assert "\n127.0.0.1\tguest\thttp\t2\t1\t1\n" in case.ctl(1, "list_node_auth_attempt_stats", "--by-source")
    assert "\nhttp\t3\t2\t1\n" in case.ctl(1, "list_node_auth_attempt_stats")
    case.ctl(1, "reset_node_auth_attempt_metrics")
    equal(case.get(sources), [])


def test_a_token_works_on_all_nodes_until_the_password_changes(case: Case) -> None:
    case.user("u", "management")
    session = case.login(f"{case.vhost}-u", "secret")
    becomes(lambda: replace(session, port=case.on(2).port).send("GET", "whoami").status, 200)
    case.expect(204, "PUT users/$-u", case.get("users/$-u") | {"tags": ["monitoring"]})
    has(session.get("whoami"), tags=["monitoring"])
    case.expect(204, "PUT users/$-u", {"tags": "management", "password": "new"})
    session.expect(401, "GET whoami")


def test_the_cookie_reads_but_lets_no_form_write(case: Case) -> None:
    case.user("u", "management")
    browser = replace(case.on(0), authorization="")
    login = browser.send("POST", "login", f"username={case.vhost}-u&password=secret".encode())
    pair, *attributes = login.headers["set-cookie"].split("; ")
    equal(attributes, ["Max-Age=28800", "HttpOnly", "SameSite=Strict"])
    cookie = f"auth=foreign; city=Zürich; {pair}"
    has(browser.expect(200, "GET whoami", cookie=cookie), name=f"{case.vhost}-u")
    has(case.expect(200, "GET whoami", cookie=cookie), name="guest")
    browser.expect(401, "GET whoami", cookie=cookie[:-4])
    browser.expect(403, "PUT queues/$/q", cookie=cookie)
    browser.expect(403, "PUT queues/$/q", cookie=cookie, x_requested_with="page", origin="http://127.0.0.1:1")
    browser.expect(201, "PUT queues/$/q", cookie=cookie, x_requested_with="page")
    assert browser.send("DELETE", "login").headers["set-cookie"].startswith("auth=; Max-Age=0;")
    case.expect(204, "PUT users/$-u", {"tags": "management", "password": "new"})
    browser.expect(401, "GET whoami", cookie=cookie)


def test_other_sites_cannot_write(case: Case) -> None:
    for headers in [{"origin": "http://other.example"}, {"origin": "null"}, {"sec_fetch_site": "same-site"}]:
        case.expect(403, "POST definitions", {}, content_type="text/plain", **headers)
    case.expect(204, "POST definitions", {}, origin=f"http://127.0.0.1:{case.port}")
    assert "access-control-allow-origin" not in case.send("OPTIONS", "users", origin="http://other.example").headers
    page = case.send("GET", "/", authorization="")
    assert b"<html" in page.body
    assert "default-src 'self'" in page.headers["content-security-policy"]
    case.expect(304, "GET /", if_none_match=page.headers["etag"])
    case.expect(404, "GET /../../Cargo.toml")
