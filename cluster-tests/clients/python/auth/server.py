"""An HTTPS server on loopback for the node's authentication backends, and the checks that their tests share."""

import argparse
import ssl
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

import pika
from scenario import HOST, Scenario

Answer = Callable[[str, dict[str, str]], tuple[int, str]]
PASSWORD = "s3cret &=+\u00e9"


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--pki", required=True, help="directory of the certificates")
    parser.add_argument("--listen", type=int, required=True, help="port that the node's backends ask")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.respond(*self.path.partition("?")[::2])

    def do_POST(self) -> None:
        self.respond(self.path, self.rfile.read(int(self.headers["content-length"])).decode())

    def respond(self, path: str, form: str) -> None:
        fields = dict(parse_qsl(form))
        self.server.requests.append((self.command, path, fields))
        status, body = self.server.answer(path, fields)
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: object) -> None:
        pass


class Server(ThreadingHTTPServer):
    """Requires a client certificate, and records the requests."""

    request_queue_size = 64

    def __init__(self, scenario: Scenario, answer: Answer, certificate: str = "server") -> None:
        super().__init__((HOST, scenario.options.listen), Handler)
        self.answer, self.requests, pki = answer, [], scenario.options.pki
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=f"{pki}/ca.pem")
        context.verify_mode, context.verify_flags = ssl.CERT_REQUIRED, ssl.VERIFY_DEFAULT
        context.load_cert_chain(f"{pki}/{certificate}.pem", f"{pki}/{certificate}.key")
        self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


def login(scenario: Scenario, password: str, user: str = "") -> pika.BlockingConnection:
    return scenario.connect(credentials=pika.PlainCredentials(user, password), heartbeat=0)


def failure(action: Callable[..., object], *args: object) -> str:
    """The broker's refusal as text; empty if there was none."""
    try:
        action(*args)
    except pika.exceptions.AMQPError as error:
        return repr(error)
    return ""


def refused(scenario: Scenario, what: str, code: int, action: Callable[..., object], *args: object) -> None:
    text = failure(action, *args)
    scenario.check(f"refuses {what}", f"({code})" in text, text)


def confirming(connection: pika.BlockingConnection) -> pika.adapters.blocking_connection.BlockingChannel:
    channel = connection.channel()
    channel.confirm_delivery()
    return channel
