"""Ack modes, prefetch and transactions with stomp.py."""

from .case import Case, equal


def test_what_an_ack_leaves_returns_when_the_client_disconnects(case: Case) -> None:
    case.keep_one_copy("^local-")
    for kind, queue_type in [("classic", "classic"), ("local", "classic"), ("quorum", "quorum")]:
        for mode, rest in [("client", "c"), ("client-individual", "ac")]:
            first, second, name = case.client(0), case.client(1), f"{kind}-{mode}"
            first.send(f"/queue/{name}", *"abc", x_queue_type=queue_type)
            first.subscribe(f"/queue/{name}", ack=mode)
            first.call("ack", [first.get() for _ in "abc"][1].headers["ack"])
            first.close()
            case.holds(name, len(rest))
            second.subscribe(f"/amq/queue/{name}")
            equal([(again.body, again.headers["redelivered"]) for again in (second.get() for _ in rest)], [(body, "true") for body in rest])


def test_older_versions_acknowledge_by_message_id_within_a_prefetch(case: Case) -> None:
    for version, subscription in [("1.0", []), ("1.1", ["s"])]:
        client = case.client(0, version)
        client.send(f"/queue/{version}", *"abcde")
        client.subscribe(f"/queue/{version}", ack="client", prefetch_count=2)
        case.holds(version, 3)
        client.call("ack", client.get().headers["message-id"], *subscription)
        equal(client.bodies(2), "bc")
        case.holds(version, 2)


def test_a_nack_requeues_or_dead_letters(case: Case) -> None:
    client = case.client()
    client.subscribe("/queue/dead", "dead")
    client.subscribe("/queue/q", ack="client", x_dead_letter_exchange="", x_dead_letter_routing_key="dead")
    client.send("/queue/q", "a")
    client.call("nack", client.get().headers["ack"])
    client.call("nack", client.get().headers["ack"], requeue="false")
    equal(client.get().headers["x-first-death-reason"], "rejected")


def test_nacks_count_towards_the_delivery_limit(case: Case) -> None:
    client = case.client()
    client.subscribe("/queue/dead", "dead")
    arguments = {"x-queue-type": "quorum", "x-delivery-limit": 2, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    case.channel().queue_declare("q", durable=True, arguments=arguments)
    client.subscribe("/amq/queue/q", ack="client")
    client.send("/amq/queue/q", "poison")
    for _ in range(3):
        client.call("nack", client.get().headers["ack"])
    equal(client.get().headers["x-first-death-reason"], "delivery_limit")


def test_transactions_publish_at_their_commit(case: Case) -> None:
    client = case.client()
    client.subscribe("/queue/q")
    for name in "abc":
        client.call("begin", name)
        client.connection.send("/queue/q", name, transaction=name)
    client.send("/queue/q", "-")
    client.call("commit", "c")
    client.call("abort", "b")
    client.call("commit", "a")
    equal(client.bodies(3), "-ca")


def test_only_committed_acks_count(case: Case) -> None:
    client = case.client()
    client.send("/queue/q", *"abc")
    client.subscribe("/queue/q", ack="client-individual")
    for name in "abc":
        client.call("begin", name)
        client.call("ack", client.get().headers["ack"], name)
    client.call("abort", "a")
    client.call("commit", "b")
    client.close()
    case.holds("q", 2)
    reader = case.client()
    reader.subscribe("/queue/q")
    equal(reader.bodies(2), "ac")
