"""Nodes that stand still or die. The last case leaves one dead."""

import os
import signal

from freezing import freeze

from .case import Case, equal
from .raw import frame

WINDOW, MESSAGES = 200, 2000


def test_without_a_majority_receipts_wait_and_a_client_that_leaves_is_released(case: Case) -> None:
    # This queue must still serve while the other nodes stand still.
    case.keep_one_copy("^local$")
    sender, leaver = case.raw(heart_beat="0,1000"), case.raw()
    sender.call("SEND", destination="replicated", x_queue_type="quorum")
    leaver.call("SEND", destination="/amq/queue/replicated")
    leaver.call("SEND", destination="local")
    leaver.call("SUBSCRIBE", destination="local", ack="client")
    leaver.expect("MESSAGE")
    watcher = case.raw()
    watcher.call("SUBSCRIBE", destination="local")
    for node in case.nodes[1:]:
        freeze(node["pid"])
    try:
        sender.send("SEND", destination="replicated", receipt="r")
        # The first is more than a queue takes without replying, so the others are held back.
        leaver.send("SEND", b"x" * (3 << 20), destination="/amq/queue/replicated")
        leaver.socket.sendall(frame("SEND", destination="/amq/queue/replicated") * 10)
        leaver.send("SUBSCRIBE", destination="/amq/queue/replicated")
        leaver.close()
        watcher.expect("MESSAGE", redelivered="true")
        # Heartbeats, and nothing else.
        equal(set(sender.input.read1() + sender.input.read1()), set(b"\n"))
    finally:
        for node in case.nodes[1:]:
            os.kill(node["pid"], signal.SIGCONT)
    sender.expect("RECEIPT", receipt_id="r")
    case.holds("replicated", 14)


def test_receipted_messages_survive_the_death_of_their_leader(case: Case) -> None:
    case.client().send("/queue/q", "first", x_queue_type="quorum")
    leader = [node["name"] for node in case.nodes].index(case.queues()["q"]["leader"])
    senders, receipted = {"doomed": case.client(leader), "survivor": case.client(leader + 1)}, set()
    for number in range(MESSAGES):
        for name, sender in senders.items():
            sender.connection.send("/amq/queue/q", f"{name} {number}", persistent="true", receipt=f"{name} {number}")
            if number >= WINDOW:
                receipted.add(sender.receipt())
        if number == MESSAGES // 2:
            os.kill(case.node(leader)["pid"], signal.SIGKILL)
            doomed = senders.pop("doomed")
    receipted.update(senders["survivor"].receipt() for _ in range(WINDOW))
    receipted.update(doomed.receipt() for _ in range(doomed.replies.qsize()))
    senders["survivor"].send("/amq/queue/q", "last")
    reader = case.client(leader + 2)
    reader.subscribe("/amq/queue/q")
    got = list(iter(lambda: reader.get().body, "last"))
    equal((receipted - set(got), len(got)), (set(), len(set(got))))
    equal([body for body in got if body.startswith("survivor")], [f"survivor {number}" for number in range(MESSAGES)])
