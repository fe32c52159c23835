"""Calls of the HTTP API by users whose password is their name."""

import base64
import json
from http.client import HTTPConnection, HTTPResponse
from typing import Any

from mqtt.case import Case


def call(case: Case, method: str, path: str, body: Any = None, user: str = "guest") -> HTTPResponse:
    """`{}` in the path stands for the virtual host. The body of the response is left unread."""
    connection = HTTPConnection("127.0.0.1", case.nodes[0]["http"], timeout=60)
    case.callback(connection.close)
    login = base64.b64encode(f"{user}:{user}".encode()).decode()
    headers = {"authorization": f"Basic {login}", "content-type": "application/json"}
    content = json.dumps(body) if isinstance(body, dict) else body
    connection.request(method, "/api/" + path.format(case.vhost), content, headers)
    return connection.getresponse()


def change(case: Case, method: str, path: str, body: Any = None, user: str = "guest") -> None:
    response = call(case, method, path, body, user)
    assert response.status < 300, response.read()


def add_user(case: Case, name: str, tags: str = "management") -> None:
    change(case, "PUT", f"users/{name}", {"password": name, "tags": tags})
    change(case, "PUT", "permissions/{}/" + name, dict.fromkeys(["configure", "write", "read"], ".*"))
