"""Uses a node into which the fixture `3.10-clean` was migrated, as the old node's clients would."""

import json
from pathlib import Path

import pika
import scenario


def logs_in(run, user, password, vhost):
    try:
        run.connect(credentials=pika.PlainCredentials(user, password), virtual_host=vhost)
    except (pika.exceptions.ProbableAuthenticationError, pika.exceptions.ProbableAccessDeniedError):
        return False
    return True


def body(run):
    for user, vhost in [("alice", "/"), ("bob", "prod"), ("carol", "/")]:
        run.check(f"{user} logs in", logs_in(run, user, f"{user}-secret", vhost))
    run.check("carol has no access to prod", not logs_in(run, "carol", "carol-secret", "prod"))
    run.check("a user without a password cannot log in", not logs_in(run, "nopass", "", "prod"))

    for queue in json.loads(Path(run.options.definitions).read_bytes())["queues"]:
        name, arguments = queue["name"], queue["arguments"]
        if queue["vhost"] == "prod":  # its default queue type is quorum
            arguments.setdefault("x-queue-type", "classic")
        if queue["durable"]:
            channel = run.connect(virtual_host=queue["vhost"]).channel()
            channel.queue_declare(name, passive=True)
            declared = channel.queue_declare(name, durable=True, auto_delete=queue["auto_delete"], arguments=arguments)
            run.equal("a redeclaration is equivalent", declared.method.queue, name)

    channel = run.connect(virtual_host="prod").channel()
    channel.basic_publish("tx", "nyse.stock.usd", b"quote")
    run.check("a migrated binding routes", scenario.get_within(channel, "q.quorum", 30) is not None)


if __name__ == "__main__":
    scenario.run("migrated", body, lambda parser: parser.add_argument("--definitions", required=True))
