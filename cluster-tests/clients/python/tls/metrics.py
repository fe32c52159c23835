"""Scrapes an endpoint that needs TLS and a password."""

import base64
import ssl
from http.client import HTTPSConnection

from scenario import HOST, Scenario, run


def get(s: Scenario, path: str, login: bytes) -> tuple[int, bytes]:
    context = ssl.create_default_context(cafile=s.options.ca)
    context.verify_flags = ssl.VERIFY_DEFAULT
    connection = HTTPSConnection(HOST, s.ports[0], context=context)
    connection.request("GET", path, headers={"authorization": b"Basic " + base64.b64encode(login)} if login else {})
    response = connection.getresponse()
    return response.status, response.read()


def body(s: Scenario) -> None:
    for login in [b"", b"\xff", b"guest:wrong", b"untagged:password"]:
        s.equal(f"refuses {login}", get(s, "/own/detailed", login)[0], 401)
    s.equal("the default path is gone", get(s, "/metrics", b"guest:guest")[0], 404)
    s.check("lists every object", b'rabbitmq_endpoint="per-object"' in get(s, "/own", b"guest:guest")[1])


run("tls/metrics.py", body, lambda parser: parser.add_argument("--ca", required=True))
