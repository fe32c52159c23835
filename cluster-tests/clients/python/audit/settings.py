"""A setting applies, or is named."""

import signal

from harness.wait import until

from audit.nodes import Broker


def test_a_policy_that_misses_its_queues_is_set_with_a_warning_and_a_finding(node):
    def findings():
        return [item["problem"] for item in node.api("GET", "health/findings")["findings"] if "Policy" in item["reason"]]

    node.boot("log.console = true")
    setting = ("set_policy", "limit", "^orders", '{"delivery-limit": 5}')
    assert node.ctl(*setting).stderr == "" and findings() == []

    node.api("PUT", "queues/%2F/orders", {"durable": True})
    assert "classic queues do not support delivery-limit" in node.ctl(*setting).stderr
    assert findings() == ["ineffective_policy"]
    node.ctl("check_health")

    node.api("PUT", "queues/%2F/orders.eu", {"durable": True, "arguments": {"x-queue-type": "quorum"}})
    assert findings() == []

    routed = ("set_policy", "limit", "^orders", '{"delivery-limit": 5, "dead-letter-exchange": "dead", "max-length": 9}')
    assert "only its dead-letter route to classic queues" in node.ctl(*routed).stderr
    assert findings() == ["ineffective_policy"]

    retries = ("set_policy", "limit", "^orders", '{"delayed-retry-type": "all"}')
    assert "lack a delayed-retry-min" in node.ctl(*retries).stderr
    node.api("PUT", "queues/%2F/orders.us", {"durable": True, "arguments": {"x-queue-type": "quorum", "x-delayed-retry-min": 5}})
    assert findings() == []


def test_an_applications_login_leaves_guest_and_says_so(node: Broker) -> None:
    node.environment |= {"RABBITMQ_USER": "billing", "RABBITMQ_PASSWORD": "hunter2", "RABBITMQ_VHOST": "invoices"}
    node.boot("log.console = true")
    assert [user["name"] for user in node.api("GET", "users")] == ["guest"]
    assert [vhost["name"] for vhost in node.api("GET", "vhosts")] == ["/", "invoices"]
    until(lambda: "default user created" in node.console() and "user guest remains" in node.console())


def test_two_containers_for_bitnamis_image_form_a_cluster_in_their_volumes(nodes):
    first, second, _ = nodes
    login = "user:hunter2"
    first.environment |= {"RABBITMQ_PASSWORD": "hunter2", "RABBITMQ_VHOSTS": "a b"}
    second.environment |= {"RABBITMQ_NODE_TYPE": "queue-disc", "RABBITMQ_CLUSTER_NODE_NAME": "rabbit@127.0.0.1"}
    for node, host in [(second, "127.0.0.2"), (first, "127.0.0.1")]:
        node.name = f"rabbit@{host}"
        node.server = node.server[:-2]
        (node.home / "mnesia").mkdir()
        del node.environment["WARREN_DATA_DIR"], node.environment["WARREN_ERLANG_COOKIE"]
        node.environment |= {"RABBITMQ_VOLUME_DIR": str(node.home), "RABBITMQ_NODE_NAME": node.name, "RABBITMQ_ERL_COOKIE": "shared"}
        node.configure(f"peer.ip = {host}", f"peer.port = {first.peer}")
        node.start()
    for node in (first, second):
        node.await_listeners()
        assert (node.home / "mnesia" / node.name).is_dir()

    second.api("GET", "whoami", status=401)
    until(lambda: [grant["vhost"] for grant in second.api("GET", "permissions", login=login)] == ["/", "a", "b"])
    first.ctl("add_user", "user", "hunter2")
    first.ctl("delete_user", "guest")

    # It has data now, and must still take the secret of the variable.
    second.stop(signal.SIGTERM)
    second.boot()
    assert len(second.api("GET", "nodes", login=login)) == 2
