"""A node whose `management.*` keys are all changed."""

import socket
import ssl
from http.client import HTTPSConnection

from .case import Case, becomes, equal, has


def test_https(case: Case) -> None:
    options = case.scenario.options
    client = HTTPSConnection(
        "127.0.0.1", options.other_port, context=ssl.create_default_context(cafile=options.ca_file)
    )
    client.request("GET", "/broker/api/whoami", headers={"authorization": case.authorization})
    response = client.getresponse()
    equal((response.status, response.headers["strict-transport-security"]), (200, "max-age=60"))
    case.get("health/checks/certificate-expiration/1/days")
    equal(case.expect(503, "GET health/checks/certificate-expiration/1/years")["expired"][0]["protocol"], "https")


def test_prefix_and_origins(case: Case) -> None:
    equal(case.send("GET", "/broker").headers["location"], "/broker/")
    equal(case.send("GET", "/broker/").status, 200)
    case.expect(404, "GET /api/overview")
    reply = case.send("PUT", "v2/vhosts/$/queues/q", origin="https://tools.example")
    equal((reply.status, reply.headers["access-control-allow-origin"]), (201, "https://tools.example"))
    case.expect(403, "PUT queues/$/q", origin="https://other.example")


def test_restrictions(case: Case) -> None:
    for request in [
        "PUT operator-policies/$/p",
        "PUT parameters/operator_policy/$/p",
        "POST queues/quorum/$/q/replicas/add",
    ]:
        case.expect(405, request)
    case.upload(400, "defs.txt", {})
    case.upload(204, "defs.json", {})
    case.expect(400, "PUT vhosts/$", {"description": "d" * 10_000})
    assert "content-encoding" not in case.send("GET", "overview", accept_encoding="gzip").headers


def test_tokens_and_unfinished_requests_expire(case: Case) -> None:
    session = case.login("guest", "guest")
    with socket.create_connection(("127.0.0.1", case.port), timeout=30) as idle:
        idle.sendall(b"GET /")
        equal(idle.recv(1), b"")
    becomes(lambda: session.send("GET", "whoami").status, 401)


def test_depths_are_shown_without_statistics(case: Case) -> None:
    case.queue("q")
    case.publish("q")
    has(case.get("queues/$/q"), messages=1, message_stats=None)
    has(case.get("overview"), rates_mode="none")


def test_sources_of_logins_are_not_kept_unasked(case: Case) -> None:
    equal(case.get(f"auth/attempts/{case.nodes[0]['name']}/source"), [])
