"""A client that sends a method which has to wait, a publish behind it, its goodbye, and closes its socket at once."""

import wire
from wire import Wire, content, method, publish, short_string

import scenario

METHODS = {"get": ((60, 70), b"\x00"), "purge": ((50, 30), b"\x00")}


def body(run):
    with Wire(run.ports[0]) as client:
        client.handshake()
        client.open_channel()
        ids, bits = METHODS[run.options.method]
        waiting = method(1, ids, b"\x00\x00" + short_string(run.options.waits_for) + bits)
        goodbye = method(0, wire.CONNECTION_CLOSE, b"\x00\xc8" + short_string("") + b"\x00\x00\x00\x00")
        client.send(waiting + publish(1, "", run.options.queue) + content(1, b"left behind") + goodbye)


def arguments(parser):
    parser.add_argument("--method", choices=METHODS, required=True)
    parser.add_argument("--waits-for", required=True)
    parser.add_argument("--queue", required=True)


if __name__ == "__main__":
    scenario.run("leave_while_waiting", body, arguments)
