"""Calls the HTTP API and the metrics endpoint. A path is relative to /api/ unless it begins with a slash."""

import base64
import json
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPMessage, HTTPResponse
from typing import Any

from harness import HOST, Failed


@dataclass
class Reply:
    status: int
    headers: HTTPMessage
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode()

    def json(self) -> Any:
        return json.loads(self.body) if self.body else None


class UnexpectedStatus(Failed):
    def __init__(self, request: str, reply: Reply) -> None:
        super().__init__(f"{request[:200]}: {reply.status} {reply.body[:500]!r}")
        self.reply = reply


def basic(login: str) -> str:
    """The header `authorization` for USER:PASSWORD."""
    return "Basic " + base64.b64encode(login.encode()).decode()


@contextmanager
def open_request(
    port: int,
    method: str,
    path: str,
    body: object = None,
    *,
    login: str = "guest:guest",
    headers: Mapping[str, str] | None = None,
    host: str = HOST,
    source: str | None = None,
    timeout: float = 60,
) -> Iterator[HTTPResponse]:
    """Sends a request on a new connection from the address `source`, and leaves the body of the response unread.

    Bytes and an iterator of bytes are sent as they are, and any other body as JSON. An empty login or header is left out.
    """
    all_headers = {"authorization": login and basic(login), "content-type": "application/json", **(headers or {})}
    content = body if body is None or isinstance(body, bytes | Iterator) else json.dumps(body).encode()
    target = path if path.startswith("/") else f"/api/{path}"

    with closing(HTTPConnection(host, port, timeout=timeout, source_address=(source, 0) if source else None)) as connection:
        connection.request(method, target, content, {name: value for name, value in all_headers.items() if value})
        yield connection.getresponse()


def send(port: int, method: str, path: str, body: object = None, **options: Any) -> Reply:
    """Returns the reply, whatever its status. The options are those of `open_request`."""
    with open_request(port, method, path, body, **options) as response:
        return Reply(response.status, response.headers, response.read())


def expect(port: int, method: str, path: str, body: object = None, status: int | None = None, **options: Any) -> Reply:
    """Like `send`, but the reply must have `status`, or by default any status of success."""
    reply = send(port, method, path, body, **options)
    if not (reply.status == status if status else reply.status < 300):
        raise UnexpectedStatus(f"{method} {path}", reply)
    return reply
