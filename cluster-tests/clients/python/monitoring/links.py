"""The metrics of AMQP 1.0 links and of topology requests."""

from collections.abc import Callable

from amqp10.case import Case, becomes, equal
from amqp10.raw import SETTLED, Pair

from monitoring.metrics import scrape


def growth(case: Case, *names: str) -> Callable[[], list[float]]:
    """Reads by how much the samples on the clients' node have grown since this call."""
    before = scrape(case, node=1)

    def read() -> list[float]:
        now = scrape(case, node=1)
        return [now.get(name, 0) - before.get(name, 0) for name in names]

    return read


def test_each_sender_link_is_a_publisher(case: Case) -> None:
    def publishers() -> float:
        return scrape(case, node=1)['rabbitmq_global_publishers{protocol="amqp10"}']

    raw, address = case.raw(), case.queue()
    Pair(raw)
    links = [raw.sender(address) for _ in range(3)]
    equal((raw.publish(links[0]).kind, raw.refusal(False, "/queues/none")), ("accepted", "not-found"))
    becomes(publishers, 3)
    raw.detach(links[0])
    equal(publishers(), 2)
    raw.socket.close()
    becomes(publishers, 0)


def test_settled_transfers_count_as_neither_confirmed_nor_acknowledged(case: Case) -> None:
    for kind in ["classic", "quorum", "stream"]:
        name = 'rabbitmq_global_messages_{}_total{{protocol="amqp10"{}}}'
        published = growth(case, *[name.format(part, "") for part in ["received", "received_confirm", "confirmed"]])
        parts = ["delivered_consume_auto_ack", "delivered_consume_manual_ack", "acknowledged"]
        delivered = growth(case, *[name.format(part, f',queue_type="rabbit_{kind}_queue"') for part in parts])
        raw, address = case.raw(), case.queue(kind, queue_type=kind)
        sender = raw.sender(address)
        for mode in [SETTLED, None]:
            receiver = raw.receiver(address, 2, mode=mode)
            raw.transfer(sender, settled=True)
            raw.publish(sender)
            for outcome in ["accepted", "rejected"]:
                raw.settle(raw.expect("transfer").id, outcome=outcome)
            raw.detach(receiver)
        becomes(published, [4, 2, 2])
        becomes(delivered, [2, 2, 1])


def test_management_requests_are_counted_and_timed(case: Case) -> None:
    kinds = [("PUT", "queues", 201), ("GET", "queues", 200), ("other", "other", 404), ("PUT", "auth", 400)]
    name = 'warren_management_{}{{method="{}",resource="{}",status="{}"}}'
    metrics = ["requests_total", "request_duration_seconds_count"]
    counts = growth(case, *[name.format(metric, *kind) for metric in metrics for kind in kinds])
    manage = Pair(case.raw())
    for request in ["PUT /queues/q", "GET /queues/q", "GET /queues/q", "BREW /tea", "PUT /auth/tokens"]:
        manage(*request.split())
    equal(counts(), [1, 2, 1, 1] * 2)
