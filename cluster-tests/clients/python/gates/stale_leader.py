"""Each quorum queue has one replica, so node 0 still leads its holding queue after a pause."""

import os
import signal
import time

from mqtt.case import Case, equal

from gates.clients import bodies, delayed_exchange, send

DELAY_SECONDS = 5


def test_a_due_message_follows_a_binding_that_its_node_has_yet_to_learn(case: Case) -> None:
    other = case.pika(1)
    case.queue("early")
    # With this binding, the stale route is not empty.
    delayed_exchange(case, "early", kind="fanout")
    other.queue_declare("late", durable=True)
    send(case, "due", exchange="later", delay=DELAY_SECONDS * 1000)
    os.kill(case.nodes[0]["pid"], signal.SIGSTOP)
    due = time.monotonic() + DELAY_SECONDS
    try:
        # Catching up with these takes longer than releasing a message.
        for number in range(20):
            other.exchange_declare(f"ballast {number}", arguments={"padding": "p" * 30_000})
        other.queue_bind("late", "later")
        time.sleep(max(0, due - time.monotonic()))
    finally:
        os.kill(case.nodes[0]["pid"], signal.SIGCONT)
    equal([bodies(case, 1, queue) for queue in ["early", "late"]], [["due"], ["due"]])
