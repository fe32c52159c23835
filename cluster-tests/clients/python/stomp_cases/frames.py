"""Logins, framing, heartbeats and errors, frame by frame."""

import os

from .case import Case, equal
from .raw import frame


def test_a_bad_connect_is_refused(case: Case) -> None:
    for sent, message in [
        (frame("CONNECT", login="guest", passcode="wrong"), "Bad CONNECT"),
        (frame("STOMP", host="absent"), "Bad CONNECT"),
        (frame("CONNECT", accept_version="2.0"), "Version mismatch"),
        (frame("SEND", destination="/queue/q"), "Illegal command"),
    ]:
        client = case.dial()
        client.socket.sendall(sent)
        client.expect("ERROR", message=message)


def test_a_silent_client_gets_heartbeats_until_it_is_dropped(case: Case) -> None:
    client = case.dial()
    equal(client.connect(heart_beat="10,10").headers["heart-beat"], "1000,1000")
    beats = client.input.read()
    assert len(beats) > 1 and not beats.strip(), beats


def test_binary_bodies_crlf_and_padding_are_read(case: Case) -> None:
    client, body = case.raw(), os.urandom(3 << 20)
    client.socket.sendall(b"\n\r\nSUBSCRIBE\r\ndestination:q\r\n\r\n\0\0\n")
    client.send("SEND", body, destination="q", content_length=len(body), a="1\\c\na:2")
    assert client.expect("MESSAGE", destination="/queue/q", a="1\\c").body == body
    client.call("UNSUBSCRIBE", destination="q")


def test_a_mistake_in_a_frame_leaves_the_connection_open(case: Case) -> None:
    client = case.raw()
    for sent, message in [
        (frame("HELLO"), "Bad command"),
        (frame("SEND"), "Missing destination"),
        (frame("SEND", destination="/other/x"), "Unknown destination"),
        (frame("SEND", destination="/topic/a/b"), "Invalid destination"),
        (frame("SEND", destination="q", message_id=1), "Invalid header"),
        (frame("SEND", destination="q", transaction="t"), "Bad transaction"),
        (frame("SUBSCRIBE", destination="/temp-queue/t"), "Invalid destination"),
        (frame("SUBSCRIBE", destination="/topic/t", durable="true"), "Missing Header"),
        (frame("UNSUBSCRIBE", id=1), "No subscription found"),
        (frame("ACK"), "Missing header"),
        (frame("NACK", id="x"), "Invalid header"),
        (frame("BEGIN"), "Missing transaction"),
    ]:
        client.socket.sendall(sent)
        client.expect("ERROR", message=message)
    client.call("DISCONNECT")


def test_what_the_broker_refuses_closes_the_connection(case: Case) -> None:
    user = case.add_user("reader", write="^$")
    case.raw().call("SEND", destination="short", x_max_length=1)
    for login, sent, message in [
        ({}, frame("SEND", destination="/exchange/absent"), "not_found"),
        ({}, frame("SEND", destination="/amq/queue/absent", receipt="r"), "not_found"),
        ({}, frame("SUBSCRIBE", destination="/amq/queue/absent"), "not_found"),
        ({}, frame("SUBSCRIBE", destination="short"), "precondition_failed"),
        ({}, frame("SEND", destination="q", user_id="other"), "precondition_failed"),
        ({}, frame("SEND", destination="q", expiration="soon"), "precondition_failed"),
        ({}, frame("SUBSCRIBE", destination="q", id=1) * 2, "Duplicated subscription identifier"),
        (user, frame("SEND", destination="/topic/t"), "access_refused"),
    ]:
        client = case.raw(**login)
        client.socket.sendall(sent)
        client.fails(message)


def test_deleting_a_queue_cancels_its_subscription(case: Case) -> None:
    client = case.raw()
    client.call("SUBSCRIBE", destination="q", id=7)
    case.channel().queue_delete("q")
    client.expect("ERROR", message="Server cancelled subscription", subscription=7)
    client.call("DISCONNECT")
