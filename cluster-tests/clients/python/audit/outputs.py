"""Syslog, the log exchange, and outputs that stall."""

import json
import os
import signal
import socket
from ipaddress import ip_address
from itertools import count

import pytest
from harness.wait import until
from scenario import HOST

from audit.nodes import AWKWARD
from audit.rsyslog import Rsyslog, issue_certificates


@pytest.fixture
def port(pytestconfig):
    return pytestconfig.option.port + 9


def syslog(port, **keys):
    return ["log.syslog = true", *(f"log.syslog.{key} = {value}" for key, value in {"ip": HOST, "port": port, **keys}.items())]


def test_rsyslog_parses_datagrams_and_names_stay_text(node, port, tmp_path):
    with Rsyslog(tmp_path, port, "udp") as server:
        node.boot(*syslog(port, level="warning"))
        node.refuse(AWKWARD)
        message = server.await_message("forged")
        assert message.pop("msg").startswith(" HTTP login refused")
        assert list(message.values()) == ["0", "daemon", "warning", "localhost", "rabbitmq-server", str(node.pid())]
        # That is how rsyslog shows a control character.
        assert not server.messages("#0")

        assert not server.messages("Server startup complete")
        node.ctl("set_log_level", "info")
        node.stop(signal.SIGTERM)
        assert server.await_message("stopped")["syslogseverity-text"] == "info"


def test_each_output_has_its_own_format(node, port, tmp_path):
    plain = {"formatter.plaintext.format": "$level|$node|$msg", "formatter.level_format": "uc3"}
    options = {"time_format": "epoch_secs", "json.field_map": "verbosity:v time:ts msg *:-", "json.verbosity_map": "info:1 *:0", "level_format": "loud"}
    file = [f"log.file = {tmp_path / 'log'}", "log.file.formatter = json", *(f"log.file.formatter.{key} = {value}" for key, value in options.items())]
    with Rsyslog(tmp_path, port, "udp") as server:
        node.boot(*syslog(port, **plain), *file)
        assert server.await_message("Server startup complete")["msg"].startswith(f" INF|{node.name}|")
    node.stop(signal.SIGTERM)

    lines = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    assert {(tuple(line), type(line["ts"])) for line in lines} == {(("v", "ts", "msg"), int)}
    assert [line["v"] for line in lines if "level_format has no effect" in line["msg"] or "startup complete" in line["msg"]] == [0, 1]


def test_lines_wait_for_a_tcp_server_that_starts_late_or_restarts(node, port, tmp_path):
    node.boot(*syslog(port, transport="tcp", protocol="rfc5424", formatter="json", facility="local3", identity="shop"))
    with Rsyslog(tmp_path, port, "tcp") as server:
        server.await_message("Server startup complete")
    node.api("POST", "definitions", {"users": [{"name": "meanwhile", "password": "p", "tags": ""}]})
    node.refuse(AWKWARD)
    with server:
        message = server.await_message("forged")
    assert server.messages("definitions were imported")
    assert (message["protocol-version"], message["syslogfacility-text"], message["app-name"]) == ("1", "local3", "shop")
    assert json.loads(message["msg"])["node"] == node.name
    assert "failed to send to syslog" in node.console()


def test_tls_verifies_both_ends(node, port, tmp_path):
    issue_certificates(tmp_path)
    files = {"cacertfile": "ca.pem", "certfile": "leaf.pem", "keyfile": "leaf.key"}
    options = {f"ssl_options.{key}": tmp_path / name for key, name in files.items()}
    with Rsyslog(tmp_path, port, "tls") as server:
        # The certificate has the name, and not the address.
        node.boot(*syslog(port, transport="tls", **options))
        until(lambda: "not valid for name" in node.console())
        node.stop(signal.SIGKILL)
        assert not server.messages(node.name)

        node.boot(*syslog(port, transport="tls", host="localhost", **options))
        assert server.await_message("Server startup complete")["protocol-version"] == "1"


def test_settings_that_cannot_work_are_refused(node, port):
    for lines, error in [
        (syslog(port, transport="tls", protocol="rfc3164"), "rfc5424"),
        (syslog(port, **{"ssl_options.verify": "verify_peer"}), "not encrypted"),
        (syslog(port, transport="tls", **{"ssl_options.verify": "verify_none"}), "always verified"),
        (syslog(port, facility="local8"), "local7"),
        (syslog(port, identity="two words"), "without spaces"),
        (["history.max_size = 1000"], "256KiB"),
    ]:
        node.configure(*lines)
        done = node.ctl("check_config", status=None)
        assert done.returncode != 0 and error in done.stderr, lines


@pytest.mark.parametrize(("formatter", "content_type"), [("plaintext", "text/plain"), ("json", "application/json")])
def test_the_log_exchange_routes_by_level_and_returns_with_its_vhost(node, formatter, content_type):
    node.boot("log.exchange = true", f"log.exchange.formatter = {formatter}")
    node.api("DELETE", "vhosts/%2F")
    node.api("PUT", "vhosts/%2F", {})
    until(lambda: any(exchange["name"] == "amq.rabbitmq.log" for exchange in node.api("GET", "exchanges")))
    with node.connect() as connection:
        channel = connection.channel()
        channel.queue_declare("warnings", exclusive=True)
        channel.queue_bind("warnings", "amq.rabbitmq.log", "warning")
        node.refuse(AWKWARD)
        _, properties, body = next(delivery for delivery in channel.consume("warnings") if b"forged" in delivery[2])
    assert (properties.content_type, properties.headers) == (content_type, {"node": node.name})
    assert properties.timestamp and b"\n" not in body
    assert json.loads(body)["level"] == "warning" if formatter == "json" else b"[warning] HTTP login refused" in body


def test_outputs_that_nobody_reads_do_not_stall_the_node(node, port, stack):
    for name in ("console", "log", "audit"):
        os.mkfifo(node.home / name)
        stack.callback(os.close, os.open(node.home / name, os.O_RDONLY | os.O_NONBLOCK))
    stack.enter_context(socket.create_server((HOST, port)))
    node.boot(*syslog(port, transport="tcp"), f"log.file = {node.home / 'log'}", f"log.audit.file = {node.home / 'audit'}")

    # The log takes only ten equal lines from each host.
    hosts = (str(ip_address(HOST) + number // 10) for number in count())

    def all_drop_lines():
        for _ in range(400):
            node.refuse('"' * 4000, source=next(hosts))
        dropped = node.dropped_lines()
        return all(dropped[output] for output in ("console", "file", "syslog", "audit"))

    assert any(all_drop_lines() for _ in range(30))
    node.ctl("rotate_logs")
    with node.connect() as connection:
        connection.channel().queue_declare("served", durable=True)
    assert node.history(event="queue.created")[0]["name"] == "served"
    process = node.process
    node.stop(signal.SIGTERM)
    assert process.returncode == 0
