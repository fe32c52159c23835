"""Handshakes, framing, sessions, limits and listings."""

import contextlib
import json
import random
import struct

import proton
from proton import symbol, ushort

from amqp10.case import Case, becomes, equal
from amqp10.raw import AMQP, BODY, SASL, make, properties, section


def test_sasl_is_required(case):
    raw = case.socket()
    raw.output = AMQP
    equal(raw.read(9), SASL)


def test_bad_credentials_get_outcome_1(case):
    for mechanism, response in [("PLAIN", b"\0guest\0x"), ("PLAIN", b"x\0guest\0guest"), ("EXTERNAL", b"")]:
        raw = case.socket()
        raw.output = SASL
        raw.send("init", mechanism=symbol(mechanism), response=response)
        equal((raw.read(8), raw.expect("outcome").code, raw.read(1)), (SASL, 1, b""))
    equal(case.metric("warren_amqp10_login_failures_total"), 3)


def test_plain_without_an_initial_response_is_challenged(case: Case) -> None:
    for password, code in [(b"guest", 0), (b"wrong", 1)]:
        raw = case.socket()
        raw.output = SASL
        raw.send("init", mechanism=symbol("PLAIN"))
        equal((raw.read(8), raw.expect("challenge").challenge), (SASL, b""))
        raw.send("response", response=b"\0guest\0" + password)
        equal(raw.expect("outcome").code, code)


def test_an_impersonator_may_name_another_user_and_gains_no_permission(case: Case) -> None:
    case.ctl("add_user", "proxy", "secret")
    case.ctl("set_user_tags", "proxy", "impersonator")
    raw = case.socket()
    raw.expect_no_open(case.vhost, credentials=b"guest\0proxy\0secret")


def test_both_protocols_are_in_one_listing(case):
    remote = case.proton(allowed_mechs="ANONYMOUS").conn
    equal([remote.remote_properties[key] for key in ["product", "version"]], ["RabbitMQ", "4.4.0"])
    equal(list(remote.remote_offered_capabilities), ["LINK_PAIR_V1_0", "ANONYMOUS-RELAY"])
    case.raw().receiver(case.queue())
    columns = ["vhost", "protocol", "auth_mechanism", "user", "container_id", "channels"]
    rows = [line.split("\t") for line in case.ctl("list_connections", *columns).splitlines()]
    expected = [
        ["{0,9,1}", "PLAIN", "guest", "", "1"],
        ["{1,0}", "ANONYMOUS", "guest", remote.container, "0"],
        ["{1,0}", "PLAIN", "guest", "raw", "1"],
    ]
    equal(sorted(row[1:] for row in rows if row[0] == case.vhost), expected)
    equal(len(json.loads(case.ctl("list_consumers", "-p", case.vhost, "--formatter", "json"))), 1)


def test_a_whole_conversation_may_be_pipelined(case):
    raw, address = case.socket(), case.queue()
    raw.send_login(case.vhost)
    for _ in range(2):
        raw.send("begin", next_out=0, window=10, out_window=10)
        raw.attach(False, address, handle=0)
        raw.send("end")
    raw.send("close")
    raw.expect_open()
    equal([raw.frame().kind for _ in range(9)], ["begin", "attach", "flow", "end"] * 2 + ["close"])


def test_bad_frames_close_the_connection(case):
    for size, offset, kind in [(8, 1, 0), (8, 3, 0), (7, 2, 0), (131_073, 2, 0), (12, 2, 1)]:
        raw = case.raw()
        raw.output = struct.pack(">IBBH", size, offset, kind, 0)
        equal(raw.condition("close"), "connection:framing-error")
    raw = case.raw()
    raw.output = struct.pack(">IBBH4x", 12, 3, 0, 999)
    equal(raw.echo().window, 400)
    raw.send("accepted")
    equal(raw.condition("close"), "decode-error")
    raw = case.raw()
    raw.send("end", channel=64)
    equal(raw.condition("close"), "connection:framing-error")


def test_a_faulty_open_is_refused_with_a_reason(case):
    def refusal(**fields):
        raw = case.socket()
        raw.login(case.vhost, **fields)
        return raw.condition("close")

    equal([refusal(idle=500), refusal(max_frame=511)], ["not-allowed", "frame-size-too-small"])


def test_a_client_that_is_not_admitted_sees_no_open(case):
    case.socket().expect_no_open("missing")
    case.ctl("set_vhost_limits", "-p", case.vhost, '{"max-connections": 0}')
    case.socket().expect_no_open(case.vhost)
    case.ctl("clear_vhost_limits", "-p", case.vhost)
    case.raw()
    case.ctl("clear_permissions", "-p", case.vhost, "guest")
    case.socket().expect_no_open(case.vhost)


def test_sessions_count_as_channels_of_their_user(case):
    case.ctl("set_user_limits", "guest", '{"max-channels": 0}')
    case.callback(case.ctl, "clear_user_limits", "guest", "all")
    equal(case.raw().condition("close"), "resource-limit-exceeded")


def test_heartbeats_are_sent(case):
    raw = case.raw(idle=1000)
    equal([raw.frame().kind for _ in range(3)], ["empty"] * 3)


def test_session_errors_leave_the_connection_open(case):
    raw = case.raw()
    for condition, mistake in [
        ("session:unattached-handle", lambda: raw.transfer(9)),
        ("session:handle-in-use", lambda: [raw.attach(False, None, handle=0) for _ in range(2)]),
        ("connection:framing-error", lambda: raw.attach(False, None, handle=256)),
        ("session:window-violation", lambda: raw.send("flow", next_in=5, window=1, next_out=0, out_window=1)),
        ("session:errant-link", lambda: raw.transfer(raw.attach(False, "/queues/"))),
        ("invalid-field", lambda: raw.settle(0, outcome="coordinator")),
        ("invalid-field", lambda: raw.settle(0, outcome="modified", annotations={symbol("a"): 1})),
    ]:
        mistake()
        equal(raw.condition("end"), condition)
        raw.send("end")
        raw.begin()
    raw.send("begin", channel=1, remote_channel=ushort(1), next_out=0, window=1, out_window=1)
    equal(raw.condition("end"), "invalid-field")


def test_dropped_connections_leave_nothing_behind(case):
    clients = [case.raw() for _ in range(50)]
    clients[0].receiver(None, source=make("source", dynamic=True))
    for raw in clients:
        raw.socket.close()
    becomes(lambda: case.vhost in case.ctl("list_connections", "vhost"), False)
    becomes(lambda: "amq.dyn" in case.ctl("list_queues", "-p", case.vhost, "name"), False)


def test_mutated_conversations_disturb_no_other_client(case):
    address, bystander, rng = case.queue(), case.proton(), random.Random(1)
    for _ in range(300):
        raw = case.raw()
        sender, receiver = raw.attach(False, None), raw.attach(True, address)
        raw.flow(handle=receiver, credit=2, drain=True)
        raw.transfer(sender, section(0x72, {symbol("x-cc"): ["q"]}) + properties(to=address), more=True)
        raw.transfer(sender, BODY)
        raw.settle(0, 5, "modified", annotations={symbol("x-a"): [1]})
        raw.send("detach", handle=receiver)
        mutated = bytearray(raw.output)
        mutated[rng.randrange(len(mutated))] = rng.choice([0, 0x40, 0x41, 0x43, 0xFF, rng.randrange(256)])
        with raw.socket, contextlib.suppress(ConnectionError):
            raw.socket.sendall(mutated)
    equal(bystander.create_sender(address).send(proton.Message("ok")).remote_state, proton.Delivery.ACCEPTED)
