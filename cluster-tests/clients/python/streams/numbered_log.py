"""Appends numbers to the stream `log` while reading it from the start: each offset must hold its own number,
counted from the initial offset."""

import argparse

from scenario import Scenario, collect, run


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--first", type=int, required=True)
    parser.add_argument("--end", type=int, required=True)
    parser.add_argument("--size", type=int, default=1000)
    parser.add_argument("--segment-bytes", type=int, default=200_000)
    parser.add_argument("--initial-offset", type=int, default=0, help="declared with the stream, if it is not 0")


def body(scenario: Scenario) -> None:
    options, got = scenario.options, []
    channel = scenario.connect().channel()
    if options.first == 0:
        declared = {"x-queue-type": "stream", "x-stream-max-segment-size-bytes": options.segment_bytes}
        if options.initial_offset:
            declared["x-stream-initial-offset"] = options.initial_offset
        channel.queue_declare("log", durable=True, arguments=declared)

    def take(_channel, _method, properties, content: bytes) -> None:
        got.append((properties.headers["x-stream-offset"] - options.initial_offset, int(content)))

    channel.basic_qos(prefetch_count=10_000)
    channel.basic_consume("log", take, arguments={"x-stream-offset": "first"})
    # A commit waits for the confirms of its batch.
    channel.tx_select()
    for batch in range(options.first, options.end, 20):
        for number in range(batch, min(batch + 20, options.end)):
            channel.basic_publish("", "log", f"{number:<{options.size}}")
        channel.tx_commit()
    collect(channel.connection, got, options.end, 60)
    scenario.equal("all are read", len(got), options.end)
    scenario.equal("none is out of place", [pair for at, pair in enumerate(got) if pair != (at, at)][:5], [])


if __name__ == "__main__":
    run("stream_log", body, arguments)
