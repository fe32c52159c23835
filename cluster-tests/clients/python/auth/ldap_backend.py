"""The ldap backend against slapd. The node has the configuration directory/CASE.conf, and CASE.config if it exists."""

import argparse
import json
import queue
import signal
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path

import paho.mqtt.client as mqtt
import pika
from freezing import freeze
from harness.api import send
from harness.ctl import run_ctl
from harness.wait import eventually
from mqtt import paho_thread
from scenario import HOST, Scenario, run

from auth import server as auth_server
from auth.directory.slapd import person, slapd, tls
from auth.server import PASSWORD, confirming, failure, login, refused

SECOND_HOST = "127.0.0.2"


def ctl(s: Scenario, *words: str) -> None:
    run_ctl(json.loads(s.options.ctl), *words)


def admits(s: Scenario, user: str, password: str = PASSWORD) -> bool:
    return not failure(login, s, password, user)


def declares(connection: pika.BlockingConnection, name: str) -> bool:
    return not failure(connection.channel().queue_declare, name)


def tags(s: Scenario, user: str) -> set[str] | None:
    """The tags besides `management`, or None if the HTTP API refuses the user."""
    reply = send(s.options.http, "GET", "whoami", login=f"{user}:{PASSWORD}")
    return None if reply.status == HTTPStatus.UNAUTHORIZED else set(reply.json()["tags"]) - {"management"}


def subscribes(s: Scenario, client_id: str, topic: str) -> bool:
    granted: queue.Queue[bool] = queue.Queue()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id)
    client.username_pw_set("bob", PASSWORD)
    client.on_connect = lambda *_: client.subscribe(topic, 1)
    client.on_subscribe = lambda _client, _data, _id, codes, _properties: granted.put(not codes[0].is_failure)
    client.on_disconnect = lambda *_: granted.put(False)
    client.connect(HOST, s.options.mqtt)
    client.loop_start()
    try:
        return granted.get(timeout=60)
    finally:
        paho_thread.disconnect(client)


def unlike_rabbitmq(s: Scenario, what: str, holds: bool) -> None:
    s.equal(what, holds, not s.options.rabbitmq)


def logins(s: Scenario) -> None:
    ignoring_case = set() if s.options.rabbitmq else {"upper"}
    s.equal("alice's tags", tags(s, "alice"), {"administrator", "nested", "shallow", "cook", "below"} | ignoring_case)
    s.equal("bob's tags", tags(s, "bob"), {"owner", "nested", "shared", "below"})
    for user, password in [("alice", "wrong"), ("alice", ""), ("nobody", PASSWORD), ("*", PASSWORD)]:
        refused(s, f"{user} with {password!r}", 403, login, s, password, user)
    s.check("names are the directory's to compare", admits(s, "ALICE") and admits(s, "jürgen"))
    unlike_rabbitmq(s, "a name may have a comma", admits(s, "Doe, Jo"))
    unlike_rabbitmq(s, "a name cannot choose another branch", not admits(s, "eve,ou=guests"))
    refused(s, "a banned user", 530, login, s, PASSWORD, "carol")
    ctl(s, "add_vhost", "unlisted")
    alice = pika.PlainCredentials("alice", PASSWORD)
    refused(s, "a virtual host without an entry", 530, lambda: s.connect(credentials=alice, virtual_host="unlisted"))


def permissions(s: Scenario) -> None:
    for user, name, expected in [
        ("alice", "alice-1", True),
        ("alice", "blue-1", True),
        ("alice", "bob-1", False),
        ("bob", "blue-1", False),
        ("bob", "negated-missing", False),
        ("bob", "no-title", True),
        ("alice", "no-title", False),
        ("j.r", "j.r-1", True),
    ]:
        s.equal(f"{user} declares {name}", declares(login(s, PASSWORD, user), name), expected)
    bob, outsider = login(s, PASSWORD, "bob"), login(s, PASSWORD, "j.r")
    unlike_rabbitmq(s, "a name is no pattern", not declares(outsider, "jar-1"))
    for name in ["negated-or", "negated-hidden", "hidden-members", "hidden-nested", "hidden-values"]:
        unlike_rabbitmq(s, f"an unknown answer grants nothing: {name}", not declares(bob, name))
    unlike_rabbitmq(s, "a case may be a string", declares(bob, "as-string"))
    refused(s, "what no case covers", 403, bob.channel().exchange_declare, "bob-1")
    refused(s, "a publisher outside the group", 403, confirming(outsider).basic_publish, "", "j.r-1", b"")
    channel = confirming(bob)
    channel.queue_declare("bob-1")
    channel.queue_bind("bob-1", "amq.topic", "news.#")
    channel.basic_publish("amq.topic", "bob.1", b"")
    refused(s, "another's topic", 403, channel.basic_publish, "amq.topic", "alice.1", b"")
    refused(s, "a binding to all topics", 403, bob.channel().queue_bind, "bob-1", "amq.topic", "#")
    s.equal("a device has its own topic", [subscribes(s, own, "device/a") for own in "ab"], [True, False])


def queries(s: Scenario) -> None:
    with slapd(s):
        logins(s)
        permissions(s)
        with ThreadPoolExecutor(8) as pool:
            admitted = list(pool.map(lambda password: admits(s, "bob", password), [PASSWORD, "wrong"] * 20))
        s.equal("concurrent logins get their own answers", admitted, [True, False] * 20)
        alice, bob = login(s, PASSWORD, "alice"), login(s, PASSWORD, "bob")
    refused(s, "a login during an outage", 403, login, s, PASSWORD, "alice")
    refused(s, "a new queue during an outage", 403, alice.channel().queue_declare, "alice-2")
    s.check("internal users need no directory", admits(s, "guest", "guest"))
    with slapd(s, locked=person("bob")):
        s.check("an open connection works again", declares(alice, "alice-2"))
        s.check("unless its account is locked", not declares(bob, "bob-2"))
    with slapd(s, "sizelimit 1"):
        unlike_rabbitmq(s, "a failed search denies", not admits(s, "alice"))
        unlike_rabbitmq(s, "a rejected password is not tried again", not declares(bob, "bob-3"))


def lookup(s: Scenario) -> None:
    with slapd(s, tls(s)):
        s.equal("the service account runs the queries", tags(s, "bob"), {"monitoring"})
        s.check("groups are found under the base of users", admits(s, "bob"))
        s.equal("a name may have a filter's characters", tags(s, "c(a)*rol"), set())
        for user, password in [("bob", "wrong"), ("bob", ""), ("ali*", PASSWORD), ("shared", PASSWORD)]:
            refused(s, f"{user} with {password!r}", 403, login, s, password, user)
        bob = login(s, PASSWORD, "bob")
    unlike_rabbitmq(s, "a constant query needs no server", declares(bob, "any"))
    with slapd(s, tls(s), locked="cn=broker,o=shop"):
        s.check("a locked service account denies", not admits(s, "bob"))
    for what, settings in [("no TLS", ""), *((name, tls(s, name)) for name in ["untrusted", "expired", "client"])]:
        with slapd(s, settings):
            s.check(f"a server that is not verified denies: {what}", not admits(s, "bob"))


def cached(s: Scenario) -> None:
    alice, bob = r"shop\alice", r"shop\bob"
    with slapd(s, tls(s, "untrusted"), scheme="ldaps", host=SECOND_HOST):
        s.check("an untrusted server denies", not admits(s, alice))
    with slapd(s, tls(s), scheme="ldaps", host=SECOND_HOST):
        s.check("the entry is found after the bind", declares(login(s, PASSWORD, alice), "admins"))
        s.check("an answer is one user's", not declares(login(s, PASSWORD, bob), "admins"))
    unlike_rabbitmq(s, "a login outlasts the server", admits(s, alice))
    if s.options.rabbitmq:
        return
    s.check("and so does a permission", declares(login(s, PASSWORD, alice), "admins"))
    s.check("but not for another queue", not declares(login(s, PASSWORD, alice), "staff"))
    s.check("or another password", not admits(s, alice, "wrong"))
    ctl(s, "clear_auth_backend_cache")
    s.check("or once they are cleared", not admits(s, alice))


def failover(s: Scenario) -> None:
    for user in ["alice", "cn=broker,o=shop"]:
        ctl(s, "add_user", user, "internal")
        ctl(s, "set_permissions", user, "^own$", "", "")
    with slapd(s) as first:
        alice = login(s, PASSWORD, "alice")
        s.equal("internal permissions count", [declares(alice, name) for name in ["own", "other"]], [True, False])
        s.check("the internal password does not", not admits(s, "alice", "internal"))
        s.check("a user needs an internal record", not admits(s, "bob"))
        unlike_rabbitmq(s, "a DN outside the base is refused", not admits(s, "cn=broker,o=shop"))
        with slapd(s, host=SECOND_HOST):
            freeze(first.pid)
            unlike_rabbitmq(s, "a silent server is passed over", admits(s, "alice"))
            first.kill()
            first.wait()
            s.check("a dead server is passed over", admits(s, "alice"))
    with slapd(s) as first:
        s.check("a server that failed is used again", eventually(lambda: admits(s, "alice"), 30))
        if not s.options.rabbitmq:
            silence(s, first)


def silence(s: Scenario, server: subprocess.Popen) -> None:
    def is_skipped() -> bool:
        return not admits(s, "alice") and "skipped until it answers" in s.options.log.read_text()

    freeze(server.pid)
    s.check("logins stop waiting for a silent server", eventually(is_skipped, 90))
    server.send_signal(signal.SIGCONT)
    s.check("until it answers", eventually(lambda: admits(s, "alice"), 60))


def is_connected_to(port: int) -> bool:
    established = "01"
    return f":{port:04X} {established} " in Path("/proc/net/tcp").read_text()


def authz(s: Scenario) -> None:
    for user, password in [("alice", PASSWORD), ("client", "internal")]:
        ctl(s, "add_user", user, password)
    pki = s.options.pki
    context = ssl.create_default_context(cafile=f"{pki}/ca.pem")
    context.verify_flags = ssl.VERIFY_DEFAULT
    context.load_cert_chain(f"{pki}/client.pem", f"{pki}/client.key")
    external = {"ssl_options": pika.SSLOptions(context), "credentials": pika.credentials.ExternalCredentials()}
    with slapd(s):
        s.check("the directory grants", declares(login(s, PASSWORD, "alice"), "admins"))
        s.check("both backends check a password", not admits(s, "client", "internal") and not admits(s, "client"))
        client = s.connect(port=s.options.tls, **external)
        s.equal("a certificate needs none", [declares(client, name) for name in ["staff", "admins"]], [True, False])
        s.check("idle connections close", eventually(lambda: not is_connected_to(s.options.listen), 60))


CASES = {case.__name__: case for case in [queries, lookup, cached, failover, authz]}


def arguments(parser: argparse.ArgumentParser) -> None:
    auth_server.arguments(parser)
    parser.add_argument("--case", choices=CASES, required=True)
    parser.add_argument("--ctl", required=True, help="the node's control command, as a JSON list")
    parser.add_argument("--rabbitmq", action="store_true", help="expect RabbitMQ's results where they differ")
    parser.add_argument("--log", type=Path, help="the log of a Warren node")
    for listener in ["http", "mqtt", "tls"]:
        parser.add_argument(f"--{listener}", type=int, required=True, help="port of this listener")


run("auth/ldap_backend.py", lambda s: CASES[s.options.case](s), arguments)
