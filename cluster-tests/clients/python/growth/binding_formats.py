"""Header bindings of one queue and key, before and after a restart."""

import argparse
import json

import scenario
from pika import spec
from scenario import Scenario

from growth.amqp import Amqp, message
from growth.node import Node

# Together these bindings are larger than a record of the metadata store may be.
COUNT, PADDING = 50, "p" * 30_000
PATH = "bindings/%2F/e/e/q/q0"


def change(client: Amqp, request: type, numbers: range) -> None:
    for number in numbers:
        client.call(request(queue="q0", exchange="e", arguments={"id": number, "x-padding": PADDING}))


def check_bound(run: Scenario, node: Node, numbers: range) -> None:
    run.equal("listed", sorted(binding["arguments"]["id"] for binding in node.api("GET", PATH)), list(numbers))
    client = Amqp(node)
    client.publish(b"".join(message("e", "", b"x", headers={"id": number}) for number in range(COUNT)), COUNT)
    run.equal("routed", client.call(spec.Queue.Purge(queue="q0")).message_count, len(numbers))


def main(run: Scenario) -> None:
    with Node(json.loads(run.options.node)) as node:
        client = Amqp(node)
        if run.options.step == "bound":
            client.queues(1)
            client.call(spec.Exchange.Declare(exchange="e", type="headers", durable=True, auto_delete=True))
            change(client, spec.Queue.Bind, range(COUNT))
            check_bound(run, node, range(COUNT))
            change(client, spec.Queue.Unbind, range(1, COUNT, 2))
        else:
            check_bound(run, node, range(0, COUNT, 2))
            for binding in node.api("GET", PATH):
                node.api("DELETE", f"{PATH}/{binding['properties_key']}")
            run.check("the exchange goes with its last binding", {"name": "e"} not in node.api("GET", "exchanges?columns=name"))


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--node", required=True, help="its process id and its ports, as JSON")
    parser.add_argument("--step", required=True, choices=["bound", "restarted"])


if __name__ == "__main__":
    scenario.run("binding formats", main, arguments)
