"""On nodes whose default priority mode is fair."""

import pika
from gates.clients import bodies, quorum, refused
from pika.adapters.blocking_connection import BlockingChannel


def order(case, queue):
    for priority in [1, 9, 9, 9, 9]:
        case.channel.basic_publish("", queue, str(priority), pika.BasicProperties(priority=priority))
    return "".join(bodies(case, 5, queue))


def test_the_default_mode_is_for_quorum_queues_that_name_none(case):
    case.ctl("set_policy", "-p", case.vhost, "ha", "^mirrored", '{"ha-mode": "all"}', node=0)
    case.queue("mirrored", queue_type="classic", max_priority=9)
    quorum(case, "plain")
    quorum(case, "strict", priority_mode="strict")
    assert [order(case, queue) for queue in ["plain", "strict", "mirrored"]] == ["99199", "99991", "99991"]

    quorum(case, "plain", priority_mode="fair")
    strict = {"x-queue-type": "quorum", "x-priority-mode": "strict"}
    refused(case, 406, "x-priority-mode", BlockingChannel.queue_declare, "plain", durable=True, arguments=strict)
