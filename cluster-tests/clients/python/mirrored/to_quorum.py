"""`queues convert --to quorum`, on nodes with relaxed checks on redeclaration."""

from amqp10.case import both_hosts
from gates.clients import bodies, refused, send, take
from harness.ctl import run_ctl
from mqtt.case import Case, becomes, equal
from pika.adapters.blocking_connection import BlockingChannel

from mirrored.admin import NODES, failure, set_policy, view


@both_hosts
def test_the_type_changes_under_old_programs(case: Case) -> None:
    case.queue(messages=3, queue_mode="lazy", max_length=9)
    case.channel.queue_bind("q", "amq.topic", "#")
    held = take(case, auto_ack=False)[0]
    case.ctl("convert", "-p", case.vhost, "q", "--to", "quorum")
    becomes(lambda: (view(case)["type"], sorted(view(case)["members"])), ("quorum", NODES))
    equal(view(case)["arguments"], {"x-queue-type": "quorum", "x-max-length": 9})
    case.ctl("set_policy", "-p", case.vhost, "limit", "^q$", '{"delivery-limit": 5}', "--apply-to", "quorum_queues")
    becomes(lambda: case.queues("delivery_limit"), {"q": 5})
    case.channel.basic_reject(held.delivery_tag)
    send(case, "3", exchange="amq.topic")
    equal(take(case)[1].headers["x-delivery-count"], 1)
    equal(bodies(case, 3), ["1", "2", "3"])
    case.channel.queue_declare("q", durable=True, arguments={"x-queue-mode": "lazy", "x-max-length": 9})
    case.queue(queue_type="quorum", max_length=9)
    refused(case, 406, "x-max-length", BlockingChannel.queue_declare, "q", durable=True)


def test_all_obstacles_are_named_and_nothing_changes(case: Case) -> None:
    set_policy(case, message_ttl=60_000)
    case.channel.queue_declare("q", auto_delete=True, arguments={"x-max-priority": 3, "x-overflow": "reject-publish-dlx"})
    case.channel.basic_consume("q", print, exclusive=True)
    said = failure(case, "convert", "-p", case.vhost, "q", "--to", "quorum")
    for obstacle in ("exclusive consumer", "not durable", "auto-delete", "x-max-priority", "reject-publish-dlx", "message-ttl"):
        assert obstacle in said, said
    assert "--to quorum" in failure(case, "convert", "-p", case.vhost, "q", "--to", "stream")
    equal((view(case)["type"], view(case)["conversion"]), ("classic", None))


@both_hosts
def test_what_will_behave_differently_is_named_beforehand(case: Case) -> None:
    case.queue(queue_mode="lazy", max_length=9, overflow="reject-publish")
    case.channel.basic_qos(prefetch_count=5, global_qos=True)
    case.channel.basic_consume("q", lambda *_: None, consumer_tag="billing")

    def unnamed(node: int, *options: str) -> list[str]:
        said = run_ctl(case.nodes[node]["ctl"], "convert", "-p", case.vhost, "q", "--to", "quorum", *options).stderr
        differences = ["20 times", "x-queue-mode", "reject-publish", "'billing'", "global prefetch"]
        return [difference for difference in differences if difference not in said]

    # Two of the nodes lack the channel, and the queue too if it has one copy.
    becomes(lambda: [unnamed(node, "--dry-run") for node in range(3)], [[], [], []])
    equal(view(case)["type"], "classic")
    equal(unnamed(0), [])
    becomes(lambda: view(case)["type"], "quorum")
