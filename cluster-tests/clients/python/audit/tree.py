"""The metadata tree over HTTP."""

import json
from urllib.parse import quote


def walk(node, path):
    shown = node.api("GET", "metadata", path=path)
    assert shown["path"] == path
    yield shown
    for child in shown["children"]:
        yield from walk(node, child["path"])


def test_an_administrator_reaches_every_tree_node_and_no_secret(node):
    node.boot("federation.enabled = true")
    odd = ["*", "**", ":a", "a/b%2F é"]
    for name in odd:
        node.api("PUT", f"queues/%2F/{quote(name, safe='')}", {"durable": True, "arguments": {"x-max-length": 7}})
    node.api("PUT", "global-parameters/key", {"value": {"token": "hunter2"}})
    node.api("PUT", "parameters/federation-upstream/%2F/up", {"value": {"uri": f"amqp://u:hunter2@127.0.0.1:{node.amqp}"}})
    for tags in ("management", "monitoring,policymaker"):
        node.api("PUT", "users/eve", {"password": "hunter2", "tags": tags})

    everything = list(walk(node, "/"))
    queues = {shown["name"]: shown["fields"]["arguments"]["x-max-length"] for shown in everything if shown["record"] == "queue"}
    assert queues == dict.fromkeys(odd, 7)
    assert {shown["fields"]["value"] for shown in everything if "parameter" in str(shown["record"])} == {"[redacted]"}
    assert not any(secret in json.dumps(everything) for secret in ("hunter2", b"hunter2".hex()))
    eve = node.api("GET", "metadata", path="/:warren/:users/eve")
    assert eve["fields"] == {"name": "eve", "tags": ["monitoring", "policymaker"], "password_hash": "[redacted]"}
    assert eve["payload_version"] == 2 and eve["create_revision"] < eve["mod_revision"] <= eve["revision"]

    for query, name, has_more in [({"limit": 1}, "eve", True), ({"offset": 1}, "guest", False), ({"name": "ve"}, "eve", False)]:
        page = node.api("GET", "metadata", path="/:warren/:users", **query)
        assert ([child["name"] for child in page["children"]], page["has_more"]) == ([name], has_more)
    for query in [{"path": "/*"}, {"path": "/:Bad"}, {"limit": 501}, {"offset": -1}]:
        node.api("GET", "metadata", status=400, **query)
    node.api("GET", "metadata", status=404, path="/nothing")
    node.api("GET", "metadata", status=401, login="eve:hunter2")
    node.api("DELETE", "metadata", status=405)


def test_a_watch_goes_on_from_the_revision_of_a_search(node):
    node.boot("")
    for name in ("orders", "refunds"):
        node.api("PUT", f"queues/%2F/{name}", {"durable": True})
    queues = ":vhosts/*/:queues/*"
    found = node.api("GET", "metadata/matches", pattern=queues, limit=1)
    assert ([match["fields"]["name"] for match in found["matches"]], found["has_more"]) == (["orders"], True)

    node.api("POST", "bindings/%2F/e/amq.topic/q/orders", {"routing_key": "eu.#", "arguments": {"tier": 1}})
    node.api("DELETE", "queues/%2F/refunds")
    changed = node.api("GET", "metadata/changes", pattern=queues, **{"from": found["revision"]})
    assert [(change["change"], change["path"]) for change in changed["changes"]] == [("deleted", "/:warren/:vhosts/%2F/:queues/refunds")]
    assert node.api("GET", "metadata/changes", pattern=queues, wait=0, **{"from": changed["revision"]})["changes"] == []

    tree = node.api("GET", "metadata/matches", pattern=":vhosts/*/:exchanges/amq.topic/**")["matches"]
    bindings = [match["fields"] for match in tree if match["record"] == "binding" and match["fields"]["arguments"]]
    assert [(it["destination"], it["routing_key"], it["arguments"]) for it in bindings] == [("orders", "eu.#", [{"tier": 1}])]

    node.api("GET", "metadata/changes", status=410, **{"from": 1})
    for query in [{"from": "now"}, {"wait": 31}, {"pattern": "/:Bad"}]:
        node.api("GET", "metadata/changes", status=400, **query)
