"""The http backend behind the cache, with the internal database after it."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness.wait import eventually
from scenario import Scenario, run

from auth.server import PASSWORD, Server, arguments, confirming, failure, login, refused

ODD_ANSWERS = {"error": (500, "allow"), "moved": (302, "allow"), "garbage": (200, "allowance"), "empty": (200, "")}
SLOW_CLIENTS = 12
# Longer than the default `handshake_timeout`.
SLOW_CHECK_SECONDS = 10.5
release = threading.Event()


def answer(path: str, fields: dict[str, str]) -> tuple[int, str]:
    if path == "/user":
        verdict = "allow Management" if fields["password"] == PASSWORD else "deny"
        return ODD_ANSWERS.get(fields["username"], (200, verdict))
    if fields.get("name") == "slow":
        release.wait()
    if (path, fields["username"]) == ("/vhost", "patient"):
        time.sleep(SLOW_CHECK_SECONDS)
    return 200, "deny Ask the owner" if "forbidden" in fields.values() else "allow"


def decisions(s: Scenario, server: Server) -> None:
    for _ in range(2):
        connection = login(s, PASSWORD, "app")
        channel = confirming(connection)
        for _ in range(5):
            channel.basic_publish("amq.topic", "k", b"")
    user = {"username": "app", "vhost": "/", "tags": "management"}
    write = {**user, "name": "amq.topic", "permission": "write"}
    variables = {"variable_map.username": "app", "variable_map.vhost": "/"}
    expected = [
        ("POST", "/user", {"username": "app", "password": PASSWORD}),
        ("POST", "/vhost", {**user, "ip": "127.0.0.1"}),
        ("POST", "/resource", {**write, "resource": "exchange"}),
        ("POST", "/topic", {**write, "resource": "topic", "routing_key": "k", **variables}),
    ]
    s.equal("each question is asked once", server.requests, expected)
    for what, code, text in [
        ("a topic", 403, failure(channel.basic_publish, "amq.topic", "forbidden", b"")),
        ("a queue", 403, failure(connection.channel().queue_declare, "forbidden")),
        ("a virtual host", 530, failure(login, s, PASSWORD, "forbidden")),
    ]:
        s.check(f"refuses {what}, and says why", f"({code})" in text and "rabbit_auth_backend_http: Ask the owner" in text, text)
    refused(s, "a cached user's wrong password", 403, login, s, "wrong", "app")
    for name in ODD_ANSWERS:
        refused(s, name, 403, login, s, PASSWORD, name)


def slow_server(s: Scenario, server: Server) -> None:
    channels = [login(s, PASSWORD, "app").channel() for _ in range(SLOW_CLIENTS)]
    server.requests.clear()
    with ThreadPoolExecutor(SLOW_CLIENTS) as pool:
        declares = [pool.submit(channel.queue_declare, "slow") for channel in channels]
        try:
            s.check("all wait at once", eventually(lambda: len(server.requests) == SLOW_CLIENTS, 30))
            s.connect().channel().queue_declare("meanwhile")
        finally:
            release.set()
        s.equal("and then succeed", {declare.result().method.queue for declare in declares}, {"slow"})


def body(s: Scenario) -> None:
    with Server(s, answer, "untrusted"):
        refused(s, "the word of an untrusted server", 403, login, s, PASSWORD, "app")
    with Server(s, answer) as server:
        decisions(s, server)
        slow_server(s, server)
        s.check("a slow check of the virtual host is not the client's fault", login(s, PASSWORD, "patient").is_open)
    refused(s, "a new user during an outage", 403, login, s, PASSWORD, "new")
    refused(s, "a new queue during an outage", 403, login(s, PASSWORD, "app").channel().queue_declare, "new")
    s.check("the next backend still admits", s.connect().is_open)


run("auth/http_backend.py", body, arguments)
