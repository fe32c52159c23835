"""What a connection costs, and what an operator sees of it."""

import json
import os
import resource

from amqp10.case import becomes, equal


def document(case, *arguments):
    return json.loads(case.ctl(*arguments, "--formatter", "json"))


def listed(case, column):
    rows = document(case, "list_connections", "vhost", "container_id", column)
    return next(row[column] for row in rows if (row["vhost"], row["container_id"]) == (case.vhost, "raw"))


def test_a_connection_is_one_task_and_a_mass_disconnect_frees_all(case):
    def tasks():
        return document(case, "status")["processes"]["used"]

    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    count, background = int(os.environ.get("WARREN_TEST_CONNECTIONS", "200")), 20
    bystander, before = case.raw(), tasks()
    clients = [case.raw() for _ in range(count)]
    becomes(lambda: abs(tasks() - before - count) < background, True)
    for raw in clients:
        raw.socket.close()
    equal(bystander.echo().window, 400)
    becomes(lambda: tasks() < before + background, True)
    becomes(lambda: case.ctl("list_connections", "vhost").count(case.vhost), 1)


def test_deliveries_share_writes_and_are_counted_without_more_traffic(case):
    address, raw = case.queue(messages=200), case.raw()
    equal(raw.bodies(raw.receiver(address, 200), 200), list(range(200)))
    assert 0 < listed(case, "send_cnt") < 50
    counted = {"vhost": case.vhost, "messages_unacknowledged": 200}
    becomes(lambda: counted in document(case, "list_channels", *counted), True)


def test_output_that_the_client_does_not_read_is_listed(case):
    raw = case.raw()
    raw.receiver(case.queue(), 20)
    for _ in range(20):
        case.channel.basic_publish("", "q", bytes(1 << 20))
    becomes(lambda: listed(case, "send_pend") > 0, True)


def test_a_handle_that_is_used_again_has_no_old_credit(case):
    address, raw = case.queue(messages=3), case.raw()
    equal(raw.bodies(raw.receiver(address, 10), 3), [0, 1, 2])
    raw.detach(0)
    raw.handles = 0
    state = raw.echo(raw.receiver(address))
    equal((state.count, state.credit, raw.seen("transfer")), (0, 0, []))


def test_link_credit_needs_no_plugin_or_flag_of_its_own(case):
    flags = {row["name"]: row["state"] for row in document(case, "list_feature_flags")}
    equal((flags["rabbitmq_4.0.0"], flags.get("credit_api_v2")), ("enabled", None))


def test_amqp_091_has_no_credit_extension(case):
    case.queue(messages=2)
    deliveries = case.channel.consume("q", arguments={"x-credit": {"credit": 0, "drain": False}}, inactivity_timeout=20)
    equal([next(deliveries)[2] for _ in range(2)], [b"0", b"1"])
