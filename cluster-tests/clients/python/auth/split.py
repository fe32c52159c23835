"""An HTTP server checks passwords, and the internal database has the permissions."""

import threading

from scenario import Scenario, run

from auth.server import PASSWORD, Server, arguments, login, refused


def answer(_path: str, fields: dict[str, str]) -> tuple[int, str]:
    if fields["password"] == "s3cret-unanswered":
        threading.Event().wait()
    return 200, "allow" if fields["password"] == PASSWORD else "deny"


def body(s: Scenario) -> None:
    with Server(s, answer) as server:
        channel = login(s, PASSWORD, "guest").channel()
        channel.queue_declare("own")
        refused(s, "what the permissions exclude", 403, channel.queue_declare, "other")
        fields = {"realm": "r", "username": "guest", "password": PASSWORD}
        s.equal("only the login is asked", server.requests, [("GET", "/user", fields)])
        refused(s, "the internal password", 403, login, s, "guest", "guest")
        refused(s, "a user without a record", 403, login, s, PASSWORD, "app")
        refused(s, "when the server is silent", 403, login, s, "s3cret-unanswered", "guest")


run("auth/split.py", body, arguments)
