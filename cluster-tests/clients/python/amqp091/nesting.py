"""Tables are accepted up to the depth limit and refused beyond it."""

import pika
import scenario

LIMIT = 32


def nested(depth: int) -> dict:
    return {"d": nested(depth - 1) if depth > 1 else 1}


def main(run: scenario.Scenario) -> None:
    # Otherwise pika itself would refuse to encode the deepest table.
    pika.data._MAX_FIELD_NESTING_DEPTH = 128
    channel = run.connect().channel
    entrances = {
        "queue": lambda depth: channel().queue_declare(f"q{depth}", durable=True, arguments=nested(depth)),
        "exchange": lambda depth: channel().exchange_declare(f"x{depth}", durable=True, arguments=nested(depth)),
        "binding": lambda depth: channel().queue_bind(f"q{LIMIT}", "amq.direct", arguments=nested(depth)),
        "client properties": lambda depth: run.connect(client_properties=nested(depth)),
    }
    for name, enter in entrances.items():
        enter(LIMIT)
        for depth in (LIMIT + 1, 126):
            try:
                outcome = enter(depth)
            except pika.exceptions.AMQPError as error:
                outcome = error
            run.check(f"{name} at depth {depth}", f"nested deeper than {LIMIT}" in repr(outcome), outcome)


if __name__ == "__main__":
    scenario.run("nesting", main)
