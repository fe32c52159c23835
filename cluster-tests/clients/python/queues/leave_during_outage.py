"""Clients leave while a method of theirs waits for a classic queue whose node has crashed. They take nothing along."""

import itertools
from pathlib import Path

import pika
import scenario
import wire
from harness.wait import eventually
from scenario import QUORUM
from wire import Wire, consume, content, method, publish, queue_declare, short_string

PASSIVE, DURABLE = 0b01, 0b10
GOODBYE = method(0, wire.CONNECTION_CLOSE, b"\x00\xc8" + short_string("") + b"\x00\x00\x00\x00")
COUNT = 20
# Well below the minute for which a method waits for a crashed node.
SOON = 25


def is_gone(connection, queue):
    try:
        connection.channel().queue_declare(queue, passive=True)
    except pika.exceptions.ChannelClosedByBroker as closed:
        return closed.reply_code == 404
    return False


def socket_queues(local, remote):
    """The unacknowledged and the unread bytes of a socket on loopback, in which a FIN counts as one."""
    for row in Path("/proc/net/tcp").read_text().splitlines():
        _, source, target, _, queues, *_ = row.split()
        if (source, target) == (f"0100007F:{local:04X}", f"0100007F:{remote:04X}"):
            return [int(count, 16) for count in queues.split(":")]
    return [0, 0]


def await_read(run, client, node):
    """Waits until the node has read all that the client sent. The node gives no sign of that, so the kernel is asked."""
    run.check("the bytes arrive", eventually(lambda: socket_queues(client, node)[0] == 0, SOON))
    run.check("the node reads them", eventually(lambda: socket_queues(node, client)[1] == 0, SOON))


def leave(run, watcher, case, waiting, says_goodbye):
    classic, quorum, behind, private = (run.name_of(f"{case}-{stem}") for stem in ("classic", "quorum", "behind", "private"))
    for queue, arguments in ((classic, None), (quorum, QUORUM), (behind, None)):
        watcher.queue_declare(queue, durable=True, arguments=arguments)

    with Wire(run.ports[0], timeout=SOON) as client:
        client.handshake()
        client.open_channel(1)
        client.open_channel(2)
        client.send(queue_declare(1, private, bits=wire.EXCLUSIVE))
        client.expect(wire.QUEUE_DECLARE_OK)
        for queue in (classic, quorum):
            client.send(consume(1, queue, no_ack=True))
            client.expect(wire.CONSUME_OK)
        client.send(waiting + publish(2, "", behind) + content(2, b"left behind"))
        ports = client.socket.getsockname()[1], run.ports[0]
        await_read(run, *ports)
        if says_goodbye:
            client.send(GOODBYE)
        else:
            client.socket.close()
        # A message that overtakes the news of the client's end is rightly lost.
        await_read(run, *ports)
        for queue in (classic, quorum) * COUNT:
            watcher.basic_publish("", queue, b"kept")
        while says_goodbye and client.read_method()[0] != wire.CONNECTION_CLOSE_OK:
            pass

    def state():
        declared = [watcher.queue_declare(queue, passive=True).method for queue in (classic, quorum, behind)]
        return [(queue.message_count, queue.consumer_count) for queue in declared]

    expected = [(COUNT, 0), (COUNT, 0), (1, 0)]
    eventually(lambda: state() == expected, SOON)
    run.equal(f"{case}: messages and consumers", state(), expected)
    run.check(f"{case}: the exclusive queue is deleted", eventually(lambda: is_gone(watcher.connection, private), SOON))


def body(run):
    watcher = run.connect(0).channel()
    watcher.confirm_delivery()
    down = run.options.queue
    methods = {
        "passive": queue_declare(2, down, bits=PASSIVE),
        "declare": queue_declare(2, down, bits=DURABLE),
        "consume": consume(2, down, no_ack=True),
        "get": method(2, (60, 70), b"\x00\x00" + short_string(down) + b"\x01"),
    }
    for (name, waiting), says_goodbye in itertools.product(methods.items(), (False, True)):
        leave(run, watcher, f"{name}-{'close' if says_goodbye else 'eof'}", waiting, says_goodbye)


def arguments(parser):
    parser.add_argument("--queue", required=True, help="a durable classic queue whose node has crashed")


if __name__ == "__main__":
    scenario.run("leave_during_outage", body, arguments)
