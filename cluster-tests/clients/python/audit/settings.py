"""A setting applies, or is named."""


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
