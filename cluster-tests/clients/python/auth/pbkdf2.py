"""Users with PBKDF2 hashes are imported and created, and log in. The node hashes new passwords as RabbitMQ does."""

import base64
import hashlib
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness.api import expect
from harness.wait import wait_for
from scenario import Scenario, run

from auth.server import login, refused

MODULE = "rabbit_password_hashing_pbkdf2_sha256"
FULL = {"configure": ".*", "write": ".*", "read": ".*"}


def pbkdf2(password: str, salt: bytes, rounds: int = 600_000) -> str:
    return base64.b64encode(salt + hashlib.pbkdf2_hmac("sha256", password.encode(), salt, rounds, 32)).decode()


def is_hash_of(stored: str, password: str) -> bool:
    return stored == pbkdf2(password, base64.b64decode(stored)[:16])


def exported(http: int) -> tuple[dict[str, dict[str, Any]], str]:
    """The users of an export by name, and its warnings."""
    reply = expect(http, "GET", "definitions")
    return {user["name"]: user for user in reply.json()["users"]}, " ".join(reply.headers.get_all("warning", []))


def rehash(s: Scenario) -> None:
    """A hash of release 0.10 works, is named by an export, and becomes RabbitMQ's at its first login."""
    http = s.options.http
    old = {"name": "old", "password_hash": pbkdf2("of 0.10", b"o" * 16, 210_000), "hashing_algorithm": MODULE, "tags": ["protected"]}
    expect(http, "POST", "definitions", {"users": [old], "permissions": [{"user": "old", "vhost": "/", **FULL}]})
    warnings = exported(http)[1]
    s.check("an export names the user", "'old'" in warnings and "'shop'" not in warnings, warnings)

    connection = login(s, "of 0.10", "old")
    wait_for("the rehash", lambda: "'old'" not in exported(http)[1])
    rehashed = exported(http)[0]["old"]
    s.check("RabbitMQ verifies the new hash", is_hash_of(rehashed["password_hash"], "of 0.10"))
    s.check("the connection stays", connection.channel().is_open)
    login(s, "of 0.10", "old")

    expect(http, "POST", "definitions", {"users": [old]})
    s.equal("an earlier export restates a protected user", exported(http)[0]["old"], rehashed)
    expect(http, "POST", "definitions", {"users": [rehashed | {"name": "copy"}]})
    s.check("an import keeps the rounds", "'copy'" not in exported(http)[1])


def body(s: Scenario) -> None:
    http = s.options.http
    users = [
        {"name": "fleet", "password_hash": pbkdf2("open sesame", bytes(16)), "hashing_algorithm": MODULE, "tags": ["management"]},
        {"name": "shop", "password": "clear text", "tags": []},
    ]
    expect(http, "POST", "definitions", {"users": users, "permissions": [{"user": "fleet", "vhost": "/", **FULL}]})
    with ThreadPoolExecutor(20) as pool:
        s.check("a fleet logs in", all(pool.map(lambda _: login(s, "open sesame", "fleet").is_open, range(20))))
    refused(s, "a wrong password", 403, login, s, "open barley", "fleet")
    refused(s, "an unknown user", 403, login, s, "open sesame", "nobody")
    expect(http, "GET", "whoami", login="fleet:open sesame")

    shop = expect(http, "GET", "users/shop").json()
    s.check("clear text is hashed", shop["hashing_algorithm"] == MODULE and is_hash_of(shop["password_hash"], "clear text"))

    s.check("an export warns", "RabbitMQ before 4.4" in expect(http, "GET", "definitions").headers["warning"])

    rehash(s)

    hashed = expect(http, "POST", "auth/hash_password", {"password": "new"}).json()["ok"]
    s.check("the API hashes", is_hash_of(hashed, "new"))
    for wrong in [{}, {"password": 5}]:
        expect(http, "POST", "auth/hash_password", wrong, 400)
    expect(http, "POST", "auth/hash_password", {"password": "new"}, 401, login="fleet:open sesame")

    expect(http, "PUT", "users/fleet", {"password_hash": hashed, "tags": ""})
    refused(s, "a password that was remembered and then replaced", 403, login, s, "open sesame", "fleet")
    login(s, "new", "fleet")


run("auth/pbkdf2.py", body, lambda parser: parser.add_argument("--http", type=int, required=True))
