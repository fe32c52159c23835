"""Users with PBKDF2 hashes are imported and created, and log in. The node hashes new passwords in the same way."""

import base64
import hashlib
from concurrent.futures import ThreadPoolExecutor

from harness.api import expect
from scenario import Scenario, run

from auth.server import login, refused

MODULE = "rabbit_password_hashing_pbkdf2_sha256"
FULL = {"configure": ".*", "write": ".*", "read": ".*"}


def pbkdf2(password: str, salt: bytes) -> str:
    return base64.b64encode(salt + hashlib.pbkdf2_hmac("sha256", password.encode(), salt, 210_000, 32)).decode()


def is_hash_of(stored: str, password: str) -> bool:
    return stored == pbkdf2(password, base64.b64decode(stored)[:16])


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

    hashed = expect(http, "POST", "auth/hash_password", {"password": "new"}).json()["ok"]
    s.check("the API hashes", is_hash_of(hashed, "new"))
    for wrong in [{}, {"password": 5}]:
        expect(http, "POST", "auth/hash_password", wrong, 400)
    expect(http, "POST", "auth/hash_password", {"password": "new"}, 401, login="fleet:open sesame")

    expect(http, "PUT", "users/fleet", {"password_hash": hashed, "tags": ""})
    refused(s, "a password that was remembered and then replaced", 403, login, s, "open sesame", "fleet")
    login(s, "new", "fleet")


run("auth/pbkdf2.py", body, lambda parser: parser.add_argument("--http", type=int, required=True))
