"""The commands that change a running node's authentication backends."""

import argparse
import base64
import hmac
import json

from harness.ctl import run_ctl
from scenario import Scenario, run

from auth.server import PASSWORD, Server, arguments, failure, login, refused


def b64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def token(secret: bytes) -> str:
    parts = [{"alg": "HS256", "kid": "added"}, {"sub": "app", "aud": "mq", "exp": 1e10, "scope": "mq.read:*/*"}]
    signed = ".".join(b64(json.dumps(part).encode()) for part in parts)
    return f"{signed}.{b64(hmac.digest(secret, signed.encode(), 'sha256'))}"


def ctl(s: Scenario, *words: str) -> int:
    return run_ctl(json.loads(s.options.ctl), *words, status=None).returncode


def body(s: Scenario) -> None:
    admitted = {"app"}

    def answer(_path: str, fields: dict[str, str]) -> tuple[int, str]:
        is_allowed = fields.get("username") in admitted and "forbidden" not in fields.values()
        return 200, "allow" if is_allowed else "deny Ask the owner"

    with Server(s, answer):
        text = failure(login(s, PASSWORD, "app").channel().queue_declare, "forbidden")
        s.check("a refusal hides the server's reason by default", "(403)" in text and "owner" not in text, text)
        admitted.clear()
        s.check("the cache outlasts the server's word", login(s, PASSWORD, "app").is_open)
        s.equal("the cache is cleared", ctl(s, "clear_auth_backend_cache"), 0)
        refused(s, "the user afterwards", 403, login, s, PASSWORD, "app")

        for secret in [b"first", b"second"]:
            refused(s, "a token of an unknown key", 403, login, s, token(secret))
            key = json.dumps({"kty": "oct", "k": b64(secret)})
            s.equal("the key is added", ctl(s, "add_signing_key", "added", "--json", key), 0)
            s.check("and verifies the token", login(s, token(secret)).is_open)
        refused(s, "a token of the replaced key", 403, login, s, token(b"first"))
    for options in [[], ["--pem", "no key"], ["--pem-file", "/missing"]]:
        s.equal(f"{options} is bad data", ctl(s, "add_signing_key", "other", *options), 65)


def all_arguments(parser: argparse.ArgumentParser) -> None:
    arguments(parser)
    parser.add_argument("--ctl", required=True, help="the command line that reaches the node, as a JSON list")


run("auth/commands.py", body, all_arguments)
