"""The author of a rule reaches no more through the broker than directly."""

from typing import Any

import pytest

from .site import Site, dashed

OWN = r"^(mine\.|amq\.)"
OWN_TOPICS = {"exchange": "amq.topic", "write": r"^mine\.", "read": r"^mine\."}


class Author:
    """A policymaker who starts with all permissions in one virtual host."""

    def __init__(self, site: Site) -> None:
        self.site, self.name = site, f"{site.vhost}-author"
        site.api("PUT", f"users/{self.name}", {"password": "pw", "tags": "policymaker"})
        self.grant(".*")

    def grant(self, names: str) -> None:
        self.site.api("PUT", f"permissions/{self.site.v}/{self.name}", dict.fromkeys(["configure", "write", "read"], names))

    def limit_topics(self, **patterns: str) -> None:
        self.site.api("PUT", f"topic-permissions/{self.site.v}/{self.name}", OWN_TOPICS | patterns)

    def refusal(self, request: str, body: Any) -> str:
        """The reason why a request is refused, which is empty if it succeeds. `$` stands for the virtual host."""
        method, path = request.replace("$", self.site.v).split(" ")
        status, reply = self.site.request(method, path, body, f"{self.name}:pw")
        assert status < 300 or status in (400, 401), (status, reply)
        return "" if status < 300 else reply["reason"]

    def queue(self, name: str, **arguments: str) -> str:
        return self.refusal(f"PUT queues/$/{name}", {"durable": True, "arguments": dashed(arguments)})

    def policy(self, pattern: str, apply_to: str = "all", **keys: Any) -> str:
        return self.refusal("PUT policies/$/p", {"pattern": pattern, "apply-to": apply_to, "definition": dashed(keys)})

    def parameter(self, component: str, name: str, value: Any) -> str:
        return self.refusal(f"PUT parameters/{component}/$/{name}", {"value": value})

    def shovel(self, name: str = "s", **keys: Any) -> str:
        return self.parameter("shovel", name, dashed({"src_uri": self.site.local, "dest_uri": self.site.local} | keys))


@pytest.fixture
def author(home: Site) -> Author:
    return Author(home)


def test_dead_letters_need_a_permitted_key(author: Author) -> None:
    to_topics = {"x_dead_letter_exchange": "amq.topic"}
    assert not author.queue("old", **to_topics)
    author.limit_topics()
    assert not author.queue("old", **to_topics)
    assert "all topics" in author.queue("new", **to_topics)
    assert "'theirs.x'" in author.queue("new", **to_topics, x_dead_letter_routing_key="theirs.x")
    assert not author.queue("new", **to_topics, x_dead_letter_routing_key="mine.x")
    assert "'theirs.x'" in author.refusal("PATCH queues/$/new/arguments", {"x-dead-letter-routing-key": "theirs.x"})
    assert "all topics" in author.refusal("PATCH queues/$/new/arguments", {"x-dead-letter-routing-key": None})
    assert "internal exchange" in author.queue("forger", x_dead_letter_exchange="amq.rabbitmq.trace")

    author.limit_topics(exchange="later")
    assert "all topics" in author.queue("early", x_dead_letter_exchange="later")


def test_exchanges_forward_only_permitted_topics(author: Author) -> None:
    for name in ["old", "new"]:
        assert not author.refusal(f"PUT exchanges/$/{name}", {"type": "fanout"})
    assert not author.refusal("POST bindings/$/e/old/e/amq.topic", {})
    author.limit_topics()
    assert not author.refusal("POST bindings/$/e/old/e/amq.topic", {})
    assert "all topics" in author.refusal("POST bindings/$/e/new/e/amq.topic", {"routing_key": "mine.x"})
    assert "all topics" in author.refusal("PUT exchanges/$/x", {"type": "direct", "arguments": {"alternate-exchange": "amq.topic"}})

    assert "traces" in author.refusal("POST bindings/$/e/amq.rabbitmq.trace/e/new", {"routing_key": "publish.new"})
    author.limit_topics(exchange="amq.rabbitmq.trace", read=r"^publish\.new$")
    assert not author.refusal("POST bindings/$/e/amq.rabbitmq.trace/e/new", {"routing_key": "publish.new"})

    author.limit_topics(exchange="shared")
    assert "topic '#'" in author.refusal("PUT exchanges/$/shared", {"type": "topic", "arguments": {"alternate-exchange": "new"}})


def test_a_policy_forwards_only_what_its_author_could(author: Author) -> None:
    assert not author.policy(".*", dead_letter_exchange="mine.dead", alternate_exchange="mine.rest")
    author.grant(OWN)
    assert not author.policy(".*", dead_letter_exchange="mine.dead", alternate_exchange="mine.rest")
    assert "every queue" in author.policy(r"^mine\.|payroll", dead_letter_exchange="mine.dead")
    assert "queue 'payroll'" in author.policy("^payroll$", dead_letter_routing_key="mine.x")
    assert "exchange 'theirs'" in author.policy(r"^mine\.", dead_letter_exchange="theirs")
    assert "every exchange" in author.policy("^orders", alternate_exchange="mine.rest")
    assert not author.policy(r"^mine\.", dead_letter_exchange="mine.dead", alternate_exchange="mine.rest")
    assert not author.policy(".*", max_length=1000)

    author.grant(".*")
    author.site.queue("mine.q", x_dead_letter_exchange="amq.topic")
    author.limit_topics()
    assert "all topics" in author.policy(r"^mine\.", dead_letter_exchange="amq.topic")
    assert "'theirs.x'" in author.policy(r"^mine\.", dead_letter_routing_key="theirs.x")
    assert "topic '#'" in author.policy("^mqtt-", dead_letter_exchange="mine.dead")
    assert "topic '#'" in author.policy(r"^amq\.topic$", alternate_exchange="mine.rest")
    assert not author.policy(r"^mine\.", dead_letter_exchange="amq.topic", dead_letter_routing_key="mine.x")


def test_a_shovel_moves_only_what_its_author_could(author: Author, home: Site) -> None:
    author.grant(OWN)
    author.limit_topics()
    own = {"src_queue": "mine.in", "dest_queue": "mine.out"}
    for uri in [home.local, f"amqp://guest@/{home.v}", f"amqp://guest:guest@/{home.v}"]:
        assert "queue 'payroll'" in author.shovel(**own | {"src_uri": uri, "src_queue": "payroll"})
    assert "localhost" in author.shovel(**own, src_uri=home.uri.replace("guest:guest@", ""))
    assert "'theirs.#'" in author.shovel(src_exchange="amq.topic", src_exchange_key="theirs.#", dest_queue="mine.out")
    assert "every exchange" in author.shovel(src_queue="mine.in")
    assert "exchange 'theirs'" in author.shovel(**own, dest_queue_args={"x-dead-letter-exchange": "theirs"})
    assert "impersonator" in author.shovel(**own, dest_publish_properties={"user_id": "guest"})

    to_topic = {"src_queue": "mine.events", "dest_exchange": "amq.topic", "dest_exchange_key": "mine.x"}
    assert "all topics" in author.shovel(**to_topic)
    assert not author.shovel("as-author", **to_topic, dest_uri=f"amqp://{author.name}@/{home.v}")

    assert not author.shovel(**own)
    author.grant("^$")
    assert not author.shovel(**own)
    home.queue("mine.in", "mine.out")
    home.shovel_status(state="running", dest_queue="mine.out")
    home.publish("mine.in")
    home.expect("mine.out", range(1))


def test_an_edit_gets_no_backlog_of_a_former_source(author: Author, home: Site) -> None:
    author.limit_topics()
    for name, uri, reason in [("near", home.local, "'theirs.#'"), ("far", home.uri, "another login")]:
        home.shovel(name, src_uri=uri, src_exchange="amq.topic", src_exchange_key="theirs.#", dest_queue="theirs")
        home.shovel_status(name, state="running")
        assert reason in author.shovel(name, src_queue="mine.in", dest_queue="mine.out")


def test_federation_brings_only_what_its_author_could(author: Author, home: Site) -> None:
    own_login = home.uri.replace("guest:guest", f"{author.name}:pw")
    with home.sibling("-other") as other:
        home.upstream(other.local, "unrestricted")
        home.upstream(other.uri, "lent", queue="offered")
        assert "-other' refused" in author.parameter("federation-upstream", "u", {"uri": other.local})
        assert "localhost" in author.parameter("federation-upstream", "u", {"uri": other.uri})
        assert "impersonator" in author.parameter("federation-upstream", "u", {"uri": own_login, "trust-user-id": True})
        assert "-other' refused" in author.parameter("federation-upstream-set", "s", [{"upstream": "unrestricted"}])
        assert "uri of its own" in author.parameter("federation-upstream-set", "s", [{"upstream": "lent", "queue": "payroll"}])
        assert "-other' refused" in author.policy(r"^mine\.", federation_upstream_set="all")
        assert not author.policy(r"^mine\.", federation_upstream="lent")

        home.set("federation-upstream-set", "theirs", [{"upstream": "lent", "uri": other.uri}])
        assert "another login" in author.parameter("federation-upstream", "lent", {"uri": own_login, "queue": "payroll"})
        assert not author.parameter("federation-upstream", "near", {"uri": f"amqp://guest@/{home.v}"})
        assert "subscribers" in author.policy("^mqtt-", federation_upstream="near")

        author.grant(OWN)
        assert "every exchange" in author.policy("^orders", federation_upstream="lent")
        assert "every queue" in author.parameter("federation-upstream", "u", {"uri": home.local})
        assert not author.parameter("federation-upstream", "u", {"uri": own_login})
        home.policy("^orders", "theirs")
        assert "policy 'theirs'" in author.parameter("federation-upstream", "v", {"uri": own_login})
