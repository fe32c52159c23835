"""Queues, exchanges and bindings."""

from concurrent.futures import ThreadPoolExecutor

from .case import Case, becomes, equal, has


def test_a_put_succeeds_although_it_races_a_delete(case: Case) -> None:
    def statuses(node: int, method: str, path: str) -> set[int]:
        body = {"durable": True, "tags": ""} if method == "PUT" else None
        return {case.on(node).send(method, path, body).status for _ in range(25)}

    for path in ["queues/$/raced", "vhosts/$-raced", "users/$-raced"]:
        with ThreadPoolExecutor(4) as pool:
            puts, deletes = (
                [pool.submit(statuses, node, method, path) for node in (0, 1)] for method in ["PUT", "DELETE"]
            )
        equal({status for put in puts for status in put.result()} - {201, 204}, set())
        equal({status for delete in deletes for status in delete.result()} - {204, 404}, set())
        case.send("DELETE", path)


def test_queues(case: Case) -> None:
    path = "queues/$/a%2Fb+c"
    case.expect(201, f"PUT {path}", {"durable": "true", "arguments": []}, content_type="text/plain")
    case.expect(204, f"PUT {path}", {"durable": True})
    case.expect(204, f"PUT {path}")
    assert "inequivalent arg 'durable'" in case.expect(400, f"PUT {path}", {"durable": False})["reason"]
    case.expect(404, "PUT queues/absent/q")
    case.expect(201, "PUT queues/$/replicated", {"arguments": {"x-queue-type": "quorum"}})
    becomes(lambda: case.on(1).send("GET", path).status, 200)
    has(
        case.on(1).get(path), name="a/b+c", type="classic", exclusive=False, state="running", node=case.nodes[0]["name"]
    )
    assert "a/b+c" in case.names("users/guest/queues")
    case.publish("a/b+c")
    case.expect(400, f"DELETE {path}?if-empty=true")
    case.expect(204, f"DELETE {path}/contents")
    case.expect(204, f"DELETE {path}?if-empty=true")
    case.expect(404, f"DELETE {path}")


def test_only_the_command_line_purges_and_deletes_an_exclusive_queue(case: Case) -> None:
    channel = case.channel()
    channel.confirm_delivery()
    channel.queue_declare("own", exclusive=True)
    channel.basic_publish("", "own", b"m")
    for api in (case, case.user("manager", "management")):
        for path in ("queues/$/own/contents", "queues/$/own"):
            assert "exclusive access" in api.expect(400, f"DELETE {path}")["reason"]
    equal(channel.queue_declare("own", passive=True).method.message_count, 1)
    case.ctl(0, "purge_queue", "-p", case.vhost, "own")
    equal(channel.queue_declare("own", passive=True).method.message_count, 0)
    case.ctl(0, "delete_queue", "-p", case.vhost, "own")
    case.expect(404, "GET queues/$/own")


def test_exchanges(case: Case) -> None:
    for status, kind in [(201, "topic"), (204, "topic"), (400, "fanout")]:
        case.expect(status, "PUT exchanges/$/x", {"type": kind})
    has(case.get("exchanges/$/x"), durable=False)
    case.expect(201, "POST bindings/$/e/x/e/amq.fanout")
    (binding,) = case.get("exchanges/$/x/bindings/source")
    has(binding, destination="amq.fanout", destination_type="exchange", properties_key="~")
    equal(case.get("exchanges/$/amq.fanout/bindings/destination"), [binding])
    case.expect(400, "DELETE exchanges/$/x?if-unused=true")
    case.expect(204, "DELETE exchanges/$/x")
    case.expect(404, "DELETE exchanges/$/x")
    equal(case.get("exchanges/$/x/bindings/source?page_size=1000"), [])


def test_a_bindings_location_names_it_on_every_node(case: Case) -> None:
    case.queue("q")
    base = "bindings/$/e/amq.direct/q/"
    for arguments, location in [({}, "q/a%257Eb"), ({"n": 1}, "q/a%257Eb~N1VD3MwuvkoFDakH")]:
        reply = case.send("POST", base + "q", {"routing_key": "a~b", "arguments": arguments})
        equal((reply.status, reply.headers["location"]), (201, location))
        becomes(lambda location=location: case.on(1).send("GET", base + location).status, 200)
        has(case.on(1).get(base + location), routing_key="a~b", arguments=arguments)
        case.expect(204, f"DELETE {base}{location}")
        case.expect(404, f"DELETE {base}{location}")
    equal([binding["source"] for binding in case.get("queues/$/q/bindings")], [""])
    case.expect(400, "DELETE bindings/$/e/amq.default/q/q/q")


def test_a_clients_binding_is_deleted_whatever_its_types(case: Case) -> None:
    case.queue("q")
    case.channel().queue_bind("q", "amq.headers", "", {"z": 1, "a": b"\xff"})
    path = "bindings/$/e/amq.headers/q/q"
    case.expect(204, f"DELETE {path}/{case.get(path)[0]['properties_key']}")
    equal(case.get(path), [])


def test_a_binding_is_named_by_its_key_escaped_once_or_twice(case: Case) -> None:
    case.queue("q")
    path = "bindings/$/e/amq.topic/q/q"
    for key, name in [("a.#", "a.%23"), ("a.#", "a.%2523"), ("a/*", "a%2F*"), ("a b", "a+b"), ("5%", "5%25")]:
        case.expect(201, f"POST {path}", {"routing_key": key})
        case.expect(204, f"DELETE {path}/{name}")
        equal(case.get(path), [])


def test_objects_of_a_missing_vhost_have_no_bindings(case: Case) -> None:
    stranger = case.user("stranger", "management", None)
    between = ["bindings/$/e/a/q/b", "bindings/$/e/a/e/b"]
    for path in [*between, "queues/$/a/bindings", "exchanges/$/a/bindings/source", "exchanges/$/a/bindings/destination"]:
        equal(case.get(path.replace("$", "absent")), [])
        stranger.expect(401, f"GET {path}")
    case.expect(404, "GET bindings/absent")
    case.expect(404, "GET bindings/absent/e/a/q/b/~")
