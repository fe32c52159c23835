"""The Prometheus endpoints. With PROMTOOL set to its path, `promtool` checks every page too."""

import os
import re
import subprocess

from amqp10.case import Case, all_kinds, becomes, equal
from harness.api import Reply, send
from streams.frames import DELIVER, Client

SAMPLE = re.compile(r'(\w+(?:\{(?:\w+="(?:[^"\\\n]|\\["\\n])*",?)+\})?) (\d+(?:\.\d+)?)')
LINT_ONLY = 3


def get(case: Case, path: str, node: int = 0, method: str = "GET") -> tuple[int, str]:
    reply = send(case.nodes[node]["metrics"], method, f"/metrics{path}", login="")
    return reply.status, reply.text


def scrape(case: Case, path: str = "", node: int = 0) -> dict[str, float]:
    """The samples of a page, which must be well-formed and have nothing twice."""
    status, text = get(case, path, node)
    equal(status, 200)
    samples, families = {}, []
    for line in text.splitlines():
        if line.startswith("# TYPE"):
            families.append(line.split()[2])
        elif not line.startswith("# HELP"):
            match = SAMPLE.fullmatch(line)
            assert match and match[1] not in samples and line.startswith(families[-1]), line
            samples[match[1]] = float(match[2])
    equal(len(families), len(set(families)))
    if tool := os.environ.get("PROMTOOL"):
        checked = subprocess.run([tool, "check", "metrics"], input=text.encode(), capture_output=True, check=False)
        assert checked.returncode in (0, LINT_ONLY), checked.stderr
    return samples


def totals(case: Case, names: list[str]) -> list[float]:
    pages = [scrape(case, node=node) for node in range(len(case.nodes))]
    return [sum(page[f"rabbitmq_{name}"] for page in pages) for name in names]


@all_kinds
def test_the_sum_over_nodes_counts_everything_once(case: Case) -> None:
    expected = {
        "queues": 1,
        "queues_created_total": 1,
        "queue_messages_ready": 3,
        "connections_opened_total": 2,
        "channel_get_total": 2,
        'auth_attempts_succeeded_total{protocol="amqp091"}': 2,
        'global_messages_confirmed_total{protocol="amqp091"}': 5,
        f'global_messages_delivered_total{{protocol="amqp091",queue_type="rabbit_{case.kind}_queue"}}': 2,
        'message_size_bytes_bucket{protocol="amqp091",le="+Inf"}': 5,
    }
    after = [old + more for old, more in zip(totals(case, list(expected)), expected.values(), strict=True)]
    case.queue(messages=5)
    other = case.pika(1)
    for _ in range(2):
        other.basic_get("q", auto_ack=True)
    becomes(lambda: totals(case, list(expected)), after)


def test_no_counter_falls_when_its_objects_go(case: Case) -> None:
    case.queue(messages=1, queue_type="quorum")
    leaving = case.pika(0)
    leaving.basic_publish("", "nowhere", bytes(100_000))
    leaving.queue_declare("q", passive=True)
    before = scrape(case)
    leaving.queue_delete("q")
    leaving.connection.close()
    case.ctl("reset_node_auth_attempt_metrics", node=0)
    after = scrape(case)
    equal([name for name, value in before.items() if name.partition("{")[0].endswith("_total") and after.get(name, value) < value], [])


def test_all_that_the_command_line_prints_is_served(case: Case) -> None:
    page = get(case, "")[1]
    types = [line for line in case.ctl("metrics").splitlines() if line.startswith("# TYPE")]
    assert types and all(line in page for line in types)


def test_names_are_escaped_and_every_endpoint_names_its_node(case: Case) -> None:
    case.vhost = 'v"x'
    case.ctl("add_vhost", case.vhost)
    case.permit("guest")
    case.queue('a"b\\c', messages=1, queue_type="quorum")
    page, labels = scrape(case, "/per-object"), r'{vhost="v\"x",queue="a\"b\\c"}'
    equal(page[f"rabbitmq_queue_messages{labels}"], 1)
    assert page[f"rabbitmq_raft_term{labels}"] >= 1
    for path in ["", "/per-object", "/detailed", "/memory-breakdown"]:
        assert any(f'rabbitmq_identity_info{{rabbitmq_node="{case.nodes[0]["name"]}"' in s for s in scrape(case, path))
    assert scrape(case, "/memory-breakdown")["rabbitmq_memory_other_erlang_process_bytes"] > 0


def test_another_host_needs_a_login_for_names_and_a_refusal_is_a_finding(case: Case) -> None:
    case.queue("secret-name", messages=1, queue_type="quorum")
    user = f"{case.vhost}-scraper"
    case.ctl("add_user", user, "password")
    case.ctl("set_user_tags", user, "monitoring")

    def remote(path: str, login: str = "") -> Reply:
        return send(case.nodes[0]["metrics"], "GET", f"/metrics{path}", login=login, headers={"host": "warren.test"})

    def findings() -> float:
        return scrape(case, "/health")['warren_health_findings{problem="scrape_refused",severity="warning"}']

    # The chart scrapes the first two paths.
    for path in ["", "/health", "/memory-breakdown", "/detailed", "/detailed?family=node_metrics&family=auth_attempt_metrics"]:
        reply = remote(path)
        assert reply.status == 200 and "secret-name" not in reply.text, path
    equal(findings(), 0)

    for path, login in [("/per-object", ""), ("/detailed?family=queue_metrics", ""), ("/per-object", "guest:guest")]:
        reply = remote(path, login)
        assert reply.status == 401 and "prometheus.authentication.enabled = false" in reply.text, path
    equal(findings(), 1)

    assert "secret-name" in remote("/per-object", f"{user}:password").text
    equal(findings(), 0)


def test_the_detailed_endpoint_has_only_what_is_asked_for(case: Case) -> None:
    case.queue("q", messages=2)
    case.queue("other")
    case.channel.queue_bind("q", "amq.direct")
    equal(len(scrape(case, "/detailed?family=unknown")), 2)
    families = "family=queue_coarse_metrics&family=queue_metrics&family=queue_consumer_count&family=exchange_bindings"
    page, vhost = scrape(case, f"/detailed?{families}&vhost={case.vhost}&queue=%5Eq"), f'vhost="{case.vhost}"'
    equal(page[f'rabbitmq_detailed_queue_messages_ready{{{vhost},queue="q"}}'], 2)
    equal(page[f'rabbitmq_cluster_exchange_bindings{{{vhost},exchange="amq.direct",type="direct"}}'], 1)
    assert all(f'{vhost},queue="q"' in name for name in page if name.startswith("rabbitmq_detailed_"))
    for query in ["queue=(", "queue=a&queue=b", "queue=" + "a" * 2001]:
        equal(get(case, f"/detailed?{query}")[0], 400)
    equal((get(case, "/other"), get(case, "", method="POST")[0]), ((404, "Unknown Registry"), 405))


def test_a_stream_has_segments(case: Case) -> None:
    case.queue(messages=1, queue_type="stream")
    becomes(lambda: scrape(case, "/per-object").get(f'rabbitmq_stream_segments{{vhost="{case.vhost}",queue="q"}}'), 1)


def test_raft_has_its_old_names_and_its_new_ones(case: Case) -> None:
    names = ["raft_log_commit_index", 'raft_bytes_written{module="ra_log_wal",ra_system="quorum_queues"}']
    before = totals(case, names)
    case.queue(messages=3, queue_type="quorum")
    becomes(lambda: all(new > old for old, new in zip(before, totals(case, names), strict=True)), True)
    page = scrape(case)
    equal(
        page['rabbitmq_raft_max_commit_latency_seconds{ra_system="quorum_queues"}'],
        page["rabbitmq_raft_entry_commit_latency_seconds"],
    )


def test_a_waiting_consumer_has_full_capacity(case: Case) -> None:
    case.queue()
    case.channel.basic_consume("q", print)
    name = f'rabbitmq_queue_consumer_capacity{{vhost="{case.vhost}",queue="q"}}'
    becomes(lambda: scrape(case, "/per-object").get(name), 1)


def test_stream_errors_and_lag(case: Case) -> None:
    errors, client = ['global_stream_error_stream_does_not_exist_total{protocol="stream"}'], Client(case)
    equal(totals(case, errors), [0])
    client.subscribe(1)
    equal(totals(case, errors), [1])
    case.queue(messages=3, queue_type="stream")
    becomes(lambda: client.subscribe(1), 1)
    client.expect(DELIVER)
    becomes(lambda: scrape(case, node=1).get("rabbitmq_stream_consumer_max_offset_lag"), 2)


def test_amqp10_has_its_own_series(case: Case) -> None:
    received, raw = ['global_messages_received_total{protocol="amqp10"}'], case.raw()
    equal(totals(case, received), [0])
    sender = raw.sender(case.queue())
    for _ in range(10):
        raw.publish(sender)
    becomes(lambda: totals(case, received), [10])
