"""Export and import."""

from dataclasses import replace

from .case import FULL, Case, becomes, equal, has

SECTIONS = ["queues", "exchanges", "bindings", "policies", "parameters"]


def fill(case: Case) -> None:
    case.queue("q", "quorum")
    case.expect(201, "PUT exchanges/$/x", {"type": "topic"})
    case.expect(201, "POST bindings/$/e/x/q/q", {"routing_key": "k", "arguments": {"n": 1}})
    case.expect(201, "PUT policies/$/p", {"pattern": "q", "definition": {"max-length": 5}})
    case.expect(204, "PUT vhost-limits/$/max-queues", {"value": 5})


def test_a_deleted_vhost_comes_back_from_an_export(case: Case) -> None:
    fill(case)
    case.expect(201, "PUT global-parameters/$", b'{"value":' + b"[" * 31 + b"]" * 31 + b"}")
    export = case.send("GET", "definitions?download=all.json")
    equal(export.headers["content-disposition"], "attachment; filename=all.json")
    head = case.send("HEAD", "definitions").headers
    equal((head["content-length"], head["vary"]), (None, "accept, accept-encoding, origin"))
    case.expect(204, "DELETE vhosts/$")
    case.expect(200, "GET definitions", if_none_match=export.headers["etag"])
    case.expect(204, "POST definitions", b"\xef\xbb\xbf" + export.body)
    equal(case.get("definitions"), export.json())

    def revalidate_on_another_node(path: str) -> int:
        return case.on(1).send("GET", path, if_none_match=case.send("HEAD", "definitions").headers["etag"]).status

    becomes(lambda: revalidate_on_another_node("definitions"), 304)
    equal(revalidate_on_another_node("definitions/$"), 200)


def test_a_vhost_is_copied_by_upload(case: Case) -> None:
    fill(case)
    document, copy = case.get("definitions/$"), replace(case.on(0), vhost=f"{case.vhost}-copy")
    copy.expect(201, "PUT vhosts/$")
    for elsewhere in ["https://other.example", "//other.example", "/\\other.example", "/\t/other.example"]:
        copy.upload(400, "defs.json", document, elsewhere)
    equal(copy.names("queues/$"), [])
    copy.upload(204, "defs.json", document)
    copy.upload(303, "defs.json", document, "../../#/queues")
    equal([len(document[section]) for section in SECTIONS], [1] * 5)
    has(document, rabbitmq_definition_format="single_virtual_host", limits={"max-queues": 5}, users=None)
    has(copy.get("definitions/$"), **{section: document[section] for section in SECTIONS})


def test_an_import_overwrites_only_what_is_mutable(case: Case) -> None:
    fill(case)
    policy = {"name": "p", "pattern": "new", "definition": {"max-length": 1}}
    case.expect(204, "POST definitions/$", {"exchanges": [{"name": "x", "type": "fanout"}], "policies": [policy]})
    has(case.get("exchanges/$/x"), type="topic")
    has(case.get("policies/$/p"), **policy)


def test_a_change_that_drops_messages_is_a_conflict(case: Case) -> None:
    case.queue("q")
    for _ in range(3):
        case.publish("q")
    policy = {"name": "p", "pattern": "q", "priority": 0, "definition": {"max-length": 1}}
    parameter = {"value": {key: value for key, value in policy.items() if key != "name"}}
    changes = [("PUT policies/$/p", policy), ("PUT parameters/operator_policy/$/p", parameter), ("POST definitions/$", {"policies": [policy]})]
    for request, body in changes:
        refusal = case.expect(409, request, body)
        assert refusal["error"] == "needs_force" and "Would drop 2" in refusal["reason"] and refusal["reason"].endswith("--force"), refusal
        assert "?force=true" in refusal["reason"], refusal
        plan = case.expect(200, f"{request}?dry_run=true", body)
        has(plan, needs_force=True, dropped_total=2)
        equal(plan["refusal"].splitlines()[:-1], refusal["reason"].splitlines()[:-1])
        has(case.expect(200, f"{request}?dry_run=true&force=true", body), needs_force=True, refusal=None)
        case.expect(400, f"{request}?dry-run=true&force=true", body)
    case.expect(400, "DELETE queues/$/q?dry_run=true")
    equal(case.get("policies/$"), [])

    case.expect(201, "PUT policies/$/p?force=true", policy)
    case.expect(204, "PUT policies/$/p", policy)


def test_the_objects_of_several_vhosts_are_not_merged(case: Case) -> None:
    case.expect(400, "POST definitions/$", {"queues": [{"vhost": vhost, "name": "q"} for vhost in ["a", "b"]]})


def test_an_importer_may_use_the_vhosts_that_it_creates(case: Case) -> None:
    importer, name = case.user("i", "administrator", None), f"{case.vhost}-i"
    narrow = {"user": name, "vhost": f"{case.vhost}-narrow", "configure": "", "write": "", "read": "a"}
    vhosts = [{"name": case.vhost + suffix} for suffix in ["", "-new", "-narrow"]]
    importer.expect(204, "POST definitions", {"vhosts": vhosts, "permissions": [narrow]})
    equal(case.get("users/$-i/permissions"), [narrow, {"user": name, "vhost": f"{case.vhost}-new", **FULL}])
