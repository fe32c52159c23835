"""A node with settings.conf, and with TLS."""

import base64
import socket
import ssl

import websocket
from scenario import HOST

from .case import Case, becomes, equal
from .raw import TIMEOUT, Raw, frame


def users(case: Case) -> list[tuple[str, str]]:
    return [(found["user"], found["protocol"]) for found in case.api("GET", "vhosts/{}/connections")]


def tls(case: Case) -> ssl.SSLContext:
    pki = case.node(0)["extra"]["pki"]
    context = ssl.create_default_context(cafile=f"{pki}ca.pem")
    context.load_cert_chain(f"{pki}client.pem", f"{pki}client.key")
    return context


def test_a_client_without_connect_gets_the_defaults(case: Case) -> None:
    case.vhost = "plant"
    case.api("PUT", "vhosts/{}", {})
    case.add_user("sensor")
    client = case.dial()
    client.call("SUBSCRIBE", destination="/exchange/amq.direct/k", ack="client", prefetch_count=1)
    for body in (b"discarded", b"next"):
        client.send("SEND", body, destination="/topic/k")
    client.send("NACK", message_id=client.expect("MESSAGE", destination="/topic/k").headers["message-id"])
    equal(client.expect("MESSAGE").body, b"next")
    equal(users(case), [("sensor", "STOMP 1.0")])


def test_the_default_password_is_only_the_default_users(case: Case) -> None:
    case.add_user("other")
    client = case.dial()
    client.send("CONNECT", login="other", host=case.vhost)
    client.fails("Bad CONNECT")


def test_a_certificate_names_the_user(case: Case) -> None:
    case.add_user("client")
    plain = socket.create_connection((HOST, case.node(0)["extra"]["stomp"]), TIMEOUT)
    client = Raw(tls(case).wrap_socket(plain, server_hostname=HOST))
    assert "server" not in client.connect(host=case.vhost).headers
    equal(users(case), [("client", "STOMP 1.2")])


def test_a_websocket_logs_in_by_its_request_within_a_limit(case: Case) -> None:
    case.add_user("web")
    url, header = f"wss://{HOST}:{case.node(0)['extra']['web']}/stomp", "Authorization: Basic " + base64.b64encode(b"web:secret").decode()
    for reply in (b"CONNECTED", b"ERROR"):
        client = websocket.create_connection(url, TIMEOUT, header=[header], sslopt={"context": tls(case)})
        case.callback(client.close)
        client.send(frame("CONNECT", host=case.vhost, login="ignored").decode())
        equal(client.recv().split()[0], reply)
    equal(users(case), [("web", "Web STOMP 1.0")])


def test_sizes_and_times_are_limited(case: Case) -> None:
    silent, large, long, deaf = case.dial(), case.raw(), case.raw(), case.raw()
    large.send("SEND", b"x" * 10_000, destination="q")
    large.fails("Frame too large")
    for name in "abc":
        long.call("BEGIN", transaction=name)
        long.send("SEND", b"x" * 9000, destination="q", transaction=name)
    long.fails("precondition_failed")
    deaf.socket.sendall(frame("SEND", b"x" * 9000, destination="q") * 1000 + frame("SUBSCRIBE", destination="q", ack="client"))
    becomes(lambda: users(case), [])
    case.holds("q", 1000)
    equal(silent.input.read(), b"")
