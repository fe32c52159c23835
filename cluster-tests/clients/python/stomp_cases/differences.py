"""Where Warren is deliberately unlike RabbitMQ."""

from .case import Case, becomes, equal
from .raw import frame


def test_a_malformed_or_oversized_frame_gets_an_error_before_it_ends(case: Case) -> None:
    for rest, message in [
        (b"a\n", "Malformed frame"),
        (b"a:\\t\n", "Malformed frame"),
        (b"content-length:1\n\nab", "Malformed frame"),
        (b"content-length:99999999999\n\n", "Frame too large"),
        (b"a:1\n" * 1001, "Frame too large"),
        (b"\n" + b"x" * (4 << 20), "Frame too large"),
    ]:
        for client, command in [(case.dial(), b"CONNECT\n"), (case.raw(), b"SEND\n")]:
            # As in RabbitMQ, only a SEND announces its length.
            if rest.startswith(b"content-length") and command != b"SEND\n":
                continue
            client.socket.sendall(command + rest[: 70_000 if command == b"CONNECT\n" else None])
            client.fails(message)


def test_receipts_keep_their_order_up_to_disconnect(case: Case) -> None:
    client = case.raw()
    sends = (frame("SEND", destination=["q", "/topic/t"][n % 2], x_queue_type="quorum", receipt=n) for n in range(100))
    client.socket.sendall(b"".join(sends) + frame("DISCONNECT", receipt=100))
    equal([int(client.expect("RECEIPT").headers["receipt-id"]) for _ in range(101)], list(range(101)))


def test_a_rejected_message_gets_no_receipt_and_its_transaction_acknowledges_nothing(case: Case) -> None:
    case.channel().queue_declare("full", durable=True, arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    client = case.raw()
    client.send("SEND", destination="/amq/queue/full", receipt="r")
    client.fails("Message rejected", receipt_id="r")
    client = case.raw()
    client.call("SEND", destination="q")
    client.call("SUBSCRIBE", destination="q", ack="client")
    client.send("BEGIN", transaction="t")
    client.send("ACK", id=client.expect("MESSAGE").headers["ack"], transaction="t")
    client.send("SEND", destination="/amq/queue/full", transaction="t")
    client.send("COMMIT", transaction="t", receipt="c")
    client.fails("Message rejected", receipt_id="c")
    case.holds("q", 1)


def test_an_ack_covers_only_its_own_subscription_and_connection(case: Case) -> None:
    client, ids = case.raw(), []
    for name in "ab":
        client.call("SEND", destination=name)
        client.call("SUBSCRIBE", destination=name, id=name, ack="client")
        ids.append(client.expect("MESSAGE").headers["ack"])
    client.call("ACK", id=ids[1])
    client.call("DISCONNECT")
    client = case.raw()
    client.call("SUBSCRIBE", destination="a", id="a", ack="client")
    client.expect("MESSAGE", redelivered="true")
    client.send("ACK", id=ids[0])
    client.expect("ERROR", message="Subscription not found")


def test_a_deleted_queue_is_declared_again(case: Case) -> None:
    client = case.raw()
    client.call("SEND", destination="q")
    case.channel().queue_delete("q")
    client.call("SEND", destination="q")
    case.holds("q", 1)


def test_a_refused_subscription_leaves_no_queue(case: Case) -> None:
    user = case.add_user("narrow")
    case.api("PUT", "topic-permissions/{}/narrow", {"exchange": "amq.topic", "read": "^own$", "write": "^own$"})
    for command in ("SUBSCRIBE", "SEND"):
        client = case.raw(**user)
        client.send(command, destination="/topic/other")
        client.fails("access_refused")
    becomes(case.queues, {})


def test_a_transaction_with_a_refused_send_commits_nothing(case: Case) -> None:
    client = case.raw()
    client.call("SEND", destination="q")
    client.call("SUBSCRIBE", destination="q", ack="client")
    client.send("BEGIN", transaction="t")
    client.send("ACK", id=client.expect("MESSAGE").headers["ack"], transaction="t")
    client.send("SEND", destination="/topic/a/b", transaction="t")
    client.send("COMMIT", transaction="t", receipt="c")
    client.expect("ERROR", message="Invalid destination")
    client.fails("Bad transaction", receipt_id="c")
    case.holds("q", 1)


def test_messages_can_be_settled_after_their_subscription_has_ended(case: Case) -> None:
    client = case.client()
    client.send("q", *"abcde")
    client.subscribe("q", ack="client")
    ids = [client.get().headers["ack"] for _ in "abcde"]
    client.call("begin", "t")
    client.call("ack", ids[1], "t")
    client.call("unsubscribe", "s")
    client.call("commit", "t")
    client.call("nack", ids[3])
    client.subscribe("q")
    equal(client.bodies(2), "cd")
    client.close()
    case.holds("q", 1)


def test_a_line_end_in_a_queues_name_loses_no_message(case: Case) -> None:
    case.client().send("/queue/jobs\n", "a")
    case.holds("jobs", 1)
