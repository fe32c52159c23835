"""Calls of the HTTP API by users whose password is their name."""

from http.client import HTTPResponse
from typing import Any

from harness.api import open_request
from mqtt.case import Case


def call(case: Case, method: str, path: str, body: Any = None, user: str = "guest") -> HTTPResponse:
    """`{}` in the path stands for the virtual host. The body of the response is left unread."""
    content = body.encode() if isinstance(body, str) else body
    return case.enter_context(open_request(case.nodes[0]["http"], method, path.format(case.vhost), content, login=f"{user}:{user}"))


def change(case: Case, method: str, path: str, body: Any = None, user: str = "guest") -> None:
    response = call(case, method, path, body, user)
    assert response.status < 300, response.read()


def add_user(case: Case, name: str, tags: str = "management") -> None:
    change(case, "PUT", f"users/{name}", {"password": name, "tags": tags})
    change(case, "PUT", "permissions/{}/" + name, dict.fromkeys(["configure", "write", "read"], ".*"))
