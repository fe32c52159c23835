"""The event exchange while `khepri_db` is disabled."""

from amqp10.case import Case, equal

from monitoring.tap import Tap


def test_one_node_reports_the_changes_of_all(case: Case) -> None:
    tap = Tap(case)
    for node in range(2):
        case.pika(node).queue_declare(f"q{node}", durable=True)
    tap.catch_up(case)
    equal([event["name"] for event in tap.matching("queue.created", vhost=case.vhost)], ["q0", "q1"])
