"""OAuth 2.0 tokens from a provider with discovery, over both versions of AMQP. `openssl` signs them."""

import argparse
import asyncio
import base64
import hmac
import json
import subprocess
import time

import pika
import rabbitmq_amqp_python_client as client
import rstream
from amqp10.raw import AMQP, SASL, Pair, Raw
from harness.api import expect
from harness.wait import eventually
from mqtt import raw as mqtt
from paho.mqtt import publish
from proton import symbol
from scenario import HOST, Scenario, collect, run

from auth.server import Server, arguments, confirming, failure, login, refused

EVERYTHING = "mq.configure:*/* mq.read:*/*/* mq.write:*/*/*"


def b64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Provider:
    def __init__(self, s: Scenario) -> None:
        self.directory, self.issuer, self.published = s.options.pki, f"https://127.0.0.1:{s.options.listen}", "old"
        self.moduli = {}
        for key in ["old", "new"]:
            self.openssl(f"genrsa -out {key} 2048")
            self.moduli[key] = bytes.fromhex(self.openssl(f"rsa -in {key} -noout -modulus").decode().split("=")[1])

    def openssl(self, words: str, data: bytes = b"") -> bytes:
        return subprocess.check_output(["openssl", *words.split()], input=data, cwd=self.directory)

    def answer(self, path: str, _fields: dict[str, str]) -> tuple[int, str]:
        # As some providers write it: with a sign byte, padding and the wrong alphabet.
        modulus = base64.b64encode(b"\0" + self.moduli[self.published]).decode()
        key = {"kty": "RSA", "kid": self.published, "e": "AQAB", "n": modulus}
        documents = {
            "/.well-known/openid-configuration": {"issuer": self.issuer, "jwks_uri": f"{self.issuer}/keys"},
            "/keys": {"keys": [{"kty": "future"}, key]},
        }
        return (200, json.dumps(documents[path])) if path in documents else (200, "deny")

    def token(self, key: str = "old", kid: str = "", alg: str = "RS256", **claims: object) -> str:
        claims = {"iss": self.issuer, "sub": "app", "aud": ["x", "mq"], "exp": 1e15, "scope": EVERYTHING, **claims}
        parts = [{"alg": alg, "kid": kid or key}, {name: value for name, value in claims.items() if value is not None}]
        signed = ".".join(b64(json.dumps(part).encode()) for part in parts).encode()
        signatures = {
            "RS256": self.openssl(f"dgst -sha256 -sign {key}", signed),
            "HS256": hmac.digest(self.moduli[key], signed, "sha256"),
            "none": b"",
        }
        return f"{signed.decode()}.{b64(signatures[alg])}"


def bad_tokens(s: Scenario, p: Provider) -> None:
    for claims in [
        *[{"exp": exp} for exp in [time.time() - 1, -1, "never", None]],
        *[{name: value} for name in ["aud", "iss"] for value in ["other", None]],
        *[{"alg": "none"}, {"alg": "HS256"}, {"key": "new"}, {"key": "new", "kid": "old"}],
        {"nbf": time.time() + 3600},
    ]:
        refused(s, str(claims), 403, login, s, p.token(**claims))
    for text in ["", "a.b.c", p.token()[:-9]]:
        refused(s, "a malformed token", 403, login, s, text)
    refused(s, "an internal user's name alone", 530, login, s, p.token(sub="guest", scope="mq.read:other/*"))


def scopes(s: Scenario, p: Provider) -> None:
    narrow = login(s, p.token(scope="mq.configure:%2F/{sub}-* mq.write:*/amq.topic/eu.*"), "ignored")
    wide = confirming(login(s, p.token(scope=f"{EVERYTHING} mq.tag:impersonator")))
    wide.queue_declare("q", durable=True)
    narrow.channel().queue_declare("app-1")
    refused(s, "what only the user's other token grants", 403, narrow.channel().queue_delete, "q")
    confirming(narrow).basic_publish("amq.topic", "eu.1", b"", pika.BasicProperties(user_id="app"))
    refused(s, "a routing key", 403, confirming(narrow).basic_publish, "amq.topic", "us.1", b"")
    keyless = confirming(login(s, p.token(scope="mq.write:*/*", sub=None)))
    keyless.basic_publish("amq.direct", "k", b"", pika.BasicProperties(user_id="unknown"))
    refused(s, "a topic with a scope that names no key", 403, keyless.basic_publish, "amq.topic", "k", b"")
    foreign = ("amq.topic", "eu.1", b"", pika.BasicProperties(user_id="other"))
    wide.basic_publish(*foreign)
    refused(s, "impersonation without the tag", 406, confirming(narrow).basic_publish, *foreign)


def update_secret(s: Scenario, p: Provider) -> None:
    connection, cancelled = login(s, p.token()), []
    channel = confirming(connection)
    channel.add_on_cancel_callback(cancelled.append)
    channel.basic_consume("q", print)
    channel.basic_publish("amq.direct", "k", b"")
    connection.update_secret(p.token(scope="mq.configure:*/*"), "fewer scopes")
    collect(connection, cancelled, 1, 30)
    s.check("the consumer is cancelled", cancelled)
    refused(s, "a repeated publish", 403, channel.basic_publish, "amq.direct", "k", b"")
    for token in [p.token(sub="other"), p.token(exp=1), p.token(scope="mq.read:other/*")]:
        refused(s, "a new token", 530, login(s, p.token()).update_secret, token, "refresh")


def open_amqp10(s: Scenario, token: str) -> Raw:
    raw = Raw(s.ports[0])
    raw.output += SASL
    raw.send("init", mechanism=symbol("PLAIN"), response=b"\0\0" + token.encode())
    raw.output += AMQP
    raw.send("open", container="raw")
    raw.expect_open()
    raw.begin()
    return raw


def put_token(s: Scenario, p: Provider) -> None:
    for claims, ends in [({"sub": "x"}, "close"), ({"scope": "mq.write:*/*"}, "end"), ({"scope": "mq.read:*/*"}, "end")]:
        raw = open_amqp10(s, p.token())
        raw.receiver("/queues/q")
        raw.sender("/queues/q")
        other = {"channel": 1, "next_out": 0, "window": 1, "out_window": 1}
        raw.send("begin", **other)
        s.equal("the token is taken", Pair(raw)("PUT", "/auth/tokens", p.token(**claims).encode()), 204)
        s.equal(f"{claims} brings {ends}", raw.condition(ends), "unauthorized-access")
        if ends == "end":
            raw.send("flow", echo=True, **other)
            s.equal("the other session stays", raw.expect("flow", handle=None).next_in, 0)


def large_token(s: Scenario, p: Provider) -> None:
    token = p.token(groups=[f"group-{number:030}" for number in range(1000)])

    async def create_stream() -> None:
        async with rstream.Producer(HOST, s.options.stream, username="", password=token) as producer:
            await producer.create_stream("large")

    asyncio.run(create_stream())
    login(s, token).channel().queue_bind("large", "amq.topic", "large")
    raw = open_amqp10(s, token)
    link = raw.receiver("/queues/large", 1)
    publish.single("large", "7", 1, hostname=HOST, port=s.options.mqtt, auth={"username": "app", "password": token})
    s.equal(f"every protocol takes a token of {len(token)} bytes", raw.bodies(link, 1), [7])


def jobs(s: Scenario, token: str, start: dict | None = None) -> list[dict]:
    headers = {"authorization": f"Bearer {token}"}
    return expect(s.options.http, "POST" if start else "GET", "queues/%2F/backlog/jobs", start, headers=headers).json()


def expiry(s: Scenario, p: Provider) -> None:
    channel = confirming(login(s, p.token()))
    channel.queue_declare("backlog", durable=True)
    for _ in range(60):
        channel.basic_publish("", "backlog", b"")

    scope = f"{EVERYTHING} mq.tag:management"
    lasting, brief = p.token(scope=scope), p.token(scope=scope, exp=time.time() + 6)
    jobs(s, brief, {"action": "delete", "rate": 1})
    idle, idle10, renewed = login(s, brief), open_amqp10(s, brief), login(s, brief)
    channel.queue_bind(channel.queue_declare("wills", durable=True).method.queue, "amq.topic", "gone")
    device = mqtt.Raw(s.options.mqtt, 4)
    fields = b"".join(map(mqtt.text, ["pump", "gone", "", "app", brief]))
    device.send(mqtt.packet(0x10, mqtt.text("MQTT") + b"\4\xc6\0\0" + fields))
    s.equal("a device with a will connects", device.connack(), 0)
    environment = client.Environment(f"amqp://127.0.0.1:{s.ports[0]}", oauth2_options=client.OAuth2Options(brief))
    renewed10 = environment.connection()
    renewed10.dial()
    renewed10.refresh_token(lasting)
    renewed.update_secret(lasting, "refresh")
    refused(s, "an idle connection after expiry", 320, idle.sleep, 30)
    s.equal("also over AMQP 1.0", idle10.condition("close"), "unauthorized-access")
    device.closed()
    s.check("the device's will is published", eventually(lambda: channel.basic_get("wills")[0], 30))
    s.check("a job ends with its token", eventually(lambda: "has expired" in str(jobs(s, lasting)), 30))
    renewed.channel().queue_declare("later", durable=True)
    s.equal("refreshed connections live on", renewed10.management().queue_info("later").name, "later")
    environment.close()


def body(s: Scenario) -> None:
    p = Provider(s)
    refused(s, "a token while the provider is down", 403, login, s, p.token())
    with Server(s, p.answer):
        s.check("and admits it afterwards", eventually(lambda: not failure(login, s, p.token()), 30, 0.3))
        for case in [bad_tokens, scopes, update_secret, put_token, large_token, expiry]:
            case(s, p)
        p.published = "new"
        s.check("a new key is found", eventually(lambda: not failure(login, s, p.token("new")), 30, 0.3))
        refused(s, "a withdrawn key", 403, login, s, p.token("old"))
    s.check("known keys bridge an outage", login(s, p.token("new")).is_open)


def all_arguments(parser: argparse.ArgumentParser) -> None:
    arguments(parser)
    for protocol in ["stream", "mqtt", "http"]:
        parser.add_argument(f"--{protocol}", type=int, required=True, help="port of that protocol")


run("auth/oauth2_backend.py", body, all_arguments)
