"""Virtual hosts, users, limits, policies and nodes."""

import base64
import hashlib
from unittest import TestCase

from harness.api import basic
from pika.exceptions import AMQPConnectionError

from .case import FULL, Case, becomes, equal, has


def test_vhosts(case: Case) -> None:
    case.expect(204, "PUT vhosts/$", {"description": "d", "tags": "a, b", "default_queue_type": "quorum"})
    has(case.get("vhosts/$"), description="d", tags=["a", "b"], default_queue_type="quorum", messages=0)
    case.expect(204, "POST vhosts/$/deletion/protection")
    case.expect(412, "DELETE vhosts/$")
    case.expect(204, "DELETE vhosts/$/deletion/protection")
    case.expect(204, "DELETE vhosts/$")
    case.expect(404, "GET vhosts/$")


def test_an_inherited_queue_type_is_listed_and_not_pinned(case: Case) -> None:
    def stored() -> str | None:
        vhosts = case.get("definitions")["vhosts"]
        return next(vhost for vhost in vhosts if vhost["name"] == case.vhost).get("default_queue_type")

    listed = case.get("vhosts/$")
    equal([listed["default_queue_type"], listed["metadata"]["default_queue_type"]], ["classic"] * 2)
    assert f"{case.vhost}\tundefined" in case.ctl(0, "list_vhosts", "name", "default_queue_type")
    for sent, expected in [("classic", None), ("quorum", "quorum"), ("classic", "classic")]:
        case.expect(204, "PUT vhosts/$", {"default_queue_type": sent})
        equal(stored(), expected)


def test_users_with_hashes(case: Case) -> None:
    hashed = base64.b64encode(b"salt" + hashlib.sha256(b"saltsecret").digest()).decode()
    case.expect(201, "PUT users/$-u", {"password_hash": hashed, "tags": "management"})
    assert f"{case.vhost}-u" in case.names("users/without-permissions")
    case.expect(201, "PUT permissions/$/$-u", FULL)
    case.channel(0, "u").connection.close()
    for hash_, password, status in [
        (hashed, "secret", 200),
        (case.get("auth/hash_password/a:b")["ok"], "a:b", 200),
        ("", "", 401),
    ]:
        case.expect(204, "PUT users/$-u", {"password_hash": hash_, "tags": "management"})
        case.expect(status, "GET whoami", authorization=basic(f"{case.vhost}-u:{password}"))
    case.expect(204, "POST users/bulk-delete", {"users": ["absent", f"{case.vhost}-u"]})
    case.expect(404, "GET users/$-u")


def test_settings_are_created_replaced_and_deleted(case: Case) -> None:
    case.user("u", "", None)
    policy = {"pattern": "^q", "definition": {"max-length": 5}, "priority": 2, "apply-to": "queues"}
    for path, body in [
        ("permissions/$/$-u", FULL),
        ("topic-permissions/$/$-u", {"exchange": "amq.topic", "write": "a", "read": "b"}),
        ("policies/$/p", policy),
        ("operator-policies/$/p", policy),
        ("parameters/vhost-limits/$/limits", {"value": {"max-queues": 3}}),
        ("global-parameters/$", {"value": [1]}),
    ]:
        case.expect(201, f"PUT {path}", body)
        case.expect(204, f"PUT {path}", body)
        stored = case.get(path)[0] if path.startswith("topic") else case.get(path)
        has(stored, **body)
        assert stored in case.get(path.split("/")[0])
        for status, method in [(204, "DELETE"), (404, "DELETE"), (404, "GET")]:
            case.expect(status, f"{method} {path}")


def test_limits(case: Case) -> None:
    case.user("u", "")
    for path, other in [("vhost-limits/$", "max-queues"), ("user-limits/$-u", "max-channels")]:
        case.expect(415, f"PUT {path}/max-connections", {"value": 0}, content_type="")
        case.expect(204, f"PUT {path}/max-connections", {"value": 0})
        case.expect(204, f"PUT {path}/{other}", {"value": 5})
        with TestCase().assertRaisesRegex(AMQPConnectionError, "530"):
            case.channel(0, "u")
        case.expect(204, f"DELETE {path}/max-connections")
        has(case.get(path)[0], value={other: 5})
        case.expect(204, f"DELETE {path}/{other}")
        equal(case.get(path), [])


def test_nodes_and_flags(case: Case) -> None:
    equal(case.names("nodes"), [node["name"] for node in case.nodes])
    node = case.get(f"nodes/{case.nodes[1]['name']}?memory=true")
    has(node, running=True, being_drained=False, os_pid=str(case.nodes[1]["pid"]), mem_alarm=False, partitions=[])
    assert all(0 < node[f"{resource}_used"] < node[f"{resource}_total"] for resource in ["fd", "sockets", "proc"])
    assert "rabbitmq_management" in node["enabled_plugins"]
    assert min(node["memory"]["total"].values()) > 0
    has(case.get(f"nodes/{node['name']}/memory/relative")["memory"], total=100)
    has(case.on(1).get("config/effective"), node=node["name"], default_pass="[redacted]")
    for request in ["POST vhosts/$/start", "DELETE reset"]:
        case.expect(204, f"{request}/{node['name']}")
        case.expect(404, f"{request}/no@where")
    case.expect(204, "PUT cluster-name", {"name": "renamed"})
    before = case.get("overview")
    has(before, cluster_name="renamed", product_name="Warren")
    case.queue("q", "quorum")
    becomes(lambda: case.get("overview")["churn_rates"]["queue_created"], before["churn_rates"]["queue_created"] + 1)
    case.expect(204, "PUT feature-flags/khepri_db/enable")
    assert "khepri_db" in case.names("feature-flags")
    has(case.get("migration"), store="raft")
