"""RabbitMQ's own Python client."""

import contextlib

import rabbitmq_amqp_python_client as client
from rabbitmq_amqp_python_client.qpid.proton.utils import SendException

from amqp10.case import all_kinds, becomes, equal


def connect(case):
    environment = client.Environment(f"amqp://guest:guest@127.0.0.1:{case.port()}/{case.vhost}")
    case.callback(environment.close)
    connection = environment.connection()
    connection.dial()
    return connection


class Enough(Exception):
    """The only way out of `Consumer.run`."""


class Collector(client.AMQPMessagingHandler):
    def __init__(self, count, accept=True):
        super().__init__()
        self.count, self.accepts, self.bodies = count, accept, []

    def on_amqp_message(self, event):
        if self.accepts:
            self.delivery_context.accept(event)
        self.bodies.append(bytes(event.message.body))
        if len(self.bodies) == self.count:
            raise Enough

    def run(self, consumer):
        with contextlib.suppress(Enough):
            consumer.run()
        return list(self.bodies)


@all_kinds
def test_declare_publish_consume_purge_and_delete(case):
    connection, quorum = connect(case), case.kind == "quorum"
    management = connection.management()
    queue = (client.QuorumQueueSpecification if quorum else client.ClassicQueueSpecification)("q", max_len=5000)
    management.declare_queue(queue)
    management.declare_queue(queue)
    info, names = management.queue_info("q"), [node["name"] for node in case.nodes]
    equal((info.queue_type.value, info.arguments["x-max-length"]), (case.kind, 5000))
    equal((info.leader, sorted(info.members)), (names[1], names[1:2] if case.has_one_copy else sorted(names)))
    publisher, bodies = connection.publisher("/queues/q"), [b"%d" % n for n in range(1000)]
    equal({publisher.publish(client.Message(body=b)).remote_state for b in bodies}, {client.OutcomeState.ACCEPTED})
    publisher.close()
    collector = Collector(1000)
    consumer = connect(case).consumer("/queues/q", collector)
    equal(collector.run(consumer), bodies)
    consumer.close()
    becomes(lambda: management.queue_info("q").consumer_count, 0)
    case.queue(messages=5, max_length=5000)
    equal(management.purge_queue("q"), 5)
    case.queue(messages=3, max_length=5000)
    equal(management.request(None, "/queues/q", "DELETE", [200]).body, {"message_count": 3})


def test_exchanges_bindings_and_the_anonymous_publisher(case):
    connection = connect(case)
    management, publisher = connection.management(), connection.publisher()
    case.queue()
    for kind in ["direct", "topic", "fanout", "headers"]:
        for _ in range(2):
            management.declare_exchange(client.ExchangeSpecification(kind, exchange_type=client.ExchangeType(kind)))
        path = management.bind(client.ExchangeToQueueBindingSpecification(kind, "q", "k"))
        message = client.AddressHelper.message_to_address_helper(client.Message(body=b"m"), f"/exchanges/{kind}/k")
        equal(publisher.publish(message).remote_state, client.OutcomeState.ACCEPTED)
        management.unbind(path)
        with contextlib.suppress(SendException):  # how this client reports `released`
            publisher.publish(message)
        for _ in range(2):
            management.delete_exchange(kind)
    management.refresh_token("token")
    equal(management.queue_info("q").message_count, 4)


def test_a_single_active_consumer_is_notified(case):
    address, states, collector = case.queue("q", 1, queue_type="quorum", single_active_consumer=True), [], Collector(1)
    first = case.raw()
    first.receiver(address)

    def changed(active):
        states.append(active)
        first.socket.close()

    options = client.QuorumConsumerOptions(sac_state_handler=changed)
    equal((collector.run(connect(case).consumer(address, collector, options)), states), ([b"0"], [False, True]))


def test_direct_reply_to(case):
    connection, collector = connect(case), Collector(1, accept=False)
    options = client.ConsumerOptions(client.ConsumerSettleStrategy.DirectReplyTo)
    consumer = connection.consumer(message_handler=collector, consumer_options=options)
    # A round trip, so that the consumer's credit has arrived.
    connection.management()
    connect(case).publisher(consumer.address).publish(client.Message(body=b"reply"))
    equal(collector.run(consumer), [b"reply"])


def test_a_stream_is_read_from_an_offset_through_filters(case):
    connection = connect(case)
    connection.management().declare_queue(client.StreamSpecification("s"))
    publisher = connection.publisher("/queues/s")
    for n, region in enumerate(["emea", "apac"] * 3):
        publisher.publish(client.Message(body=b"%d" % n, subject="Order", application_properties={"region": region}))
    sql = client.StreamFilterOptions(sql="p.subject LIKE 'Ord%' AND region IN ('emea')")
    for offset, filters, expected in [(4, None, [b"4", b"5"]), (client.OffsetSpecification.first, sql, [b"0", b"2"])]:
        collector, options = Collector(2), client.StreamConsumerOptions(offset, filters)
        equal(collector.run(connect(case).consumer("/queues/s", collector, options)), expected)
