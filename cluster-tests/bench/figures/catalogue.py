"""The published figures. figures.sh must run the cases that they name."""

from dataclasses import dataclass

from results import Run


@dataclass(frozen=True)
class Figure:
    label: str
    nodes: int
    case: str
    key: str = "throughput"
    unit: str = ""
    # Converts the result to the unit.
    factor: float = 1
    compared: bool = True

    def values(self, run: Run) -> list[float | None]:
        """Warren's, then RabbitMQ's if it is compared."""
        return [None if value is None else value * self.factor for value in self.read(run, self.key)]

    def read(self, run: Run, key: str) -> list[float | None]:
        brokers = ["warren", "rabbit"] if self.compared else ["warren"]
        return [run.get(broker, self.nodes, self.case, key, required=key == self.key) for broker in brokers]


def rounded(value: float) -> str:
    """Three significant digits, without an exponent."""
    return f"{float(f'{value:.3g}'):,.10g}"


def many_queues(nodes: int, kind: str, *, compared: bool) -> list[Figure]:
    rows = [
        ("the import request", "import.seconds", " s", 1),
        ("memory of a node", "memory_before.bytes", " MB", 1e-6),
        ("listing a page of 100", "page.median_ms", " ms", 1),
        ("the same, sorted by depth", "sorted_page.median_ms", " ms", 1),
        ("a Prometheus scrape", "scrape.median_ms", " ms", 1),
    ]
    return [Figure(f"{kind}: {label}", nodes, f"http-{kind}", key, unit, factor, compared) for label, key, unit, factor in rows]


def beside_flood(label: str, flood: str) -> list[Figure]:
    return [
        Figure(f"beside {label}", 3, "neighbours", f"{flood}.wait_ms", " ms"),
        Figure("the same, in a second cluster", 3, "neighbours", f"{flood}_apart.wait_ms", " ms", compared=False),
        Figure("the flood's own rate", 3, "neighbours", f"{flood}.flood_per_second", "/s"),
    ]


def ordinary(load: str, case: str) -> list[Figure]:
    return [Figure(f"CPU at {load}", 3, case, "cores", " cores"), Figure("its median confirm", 3, case, "p50_ms", " ms")]


THROUGHPUT = {
    "Three nodes, default queue: three synced copies, or one unsynced in RabbitMQ": [
        Figure("durable queue, 1 KiB", 3, "durable-large"),
        Figure("durable queues, 200 services on 100 of them, 1 KiB", 3, "durable-services"),
        Figure("durable queue, waiting for each confirm, 1 KiB", 3, "durable-confirm"),
        Figure("durable queue, large messages, 100 KiB", 3, "durable-huge"),
    ],
    "Three nodes, many messages in flight": [
        Figure("quorum queue, 12 B", 3, "small"),
        Figure("quorum queue, 12 B, AMQP 1.0", 3, "amqp10-small"),
        Figure("ten quorum queues, 12 B", 3, "many"),
        Figure("quorum queue, 100 B, headers and ids", 3, "headers"),
        Figure("quorum queue, 1 KiB", 3, "large"),
        Figure("quorum queue, 1 KiB, TLS", 3, "tls", compared=False),
        Figure("quorum queue, 1 KiB, encrypted between nodes", 3, "encrypted", compared=False),
        Figure("200 quorum queues, 1 KiB", 3, "queues200"),
        Figure("stream, 1 KiB", 3, "stream-large"),
        Figure("fan-out to 60 classic queues, 32 KiB", 3, "fanout-classic"),
        Figure("fan-out to 60 quorum queues, 32 KiB", 3, "fanout"),
    ],
    "Three nodes, quorum queue, single or large messages": [
        Figure("waiting for each confirm, 1 KiB", 3, "confirm"),
        Figure("each confirm, no consumer, 1 KiB", 3, "confirm-only"),
        Figure("each confirm and each ack, 1 KiB", 3, "confirm-ack"),
        Figure("waiting for each confirm, 8 KiB", 3, "confirm-8k"),
        Figure("ten publishers, prefetch 1, 1 KiB", 3, "workers"),
        Figure("200 services on 100 queues, 1 KiB", 3, "services"),
        Figure("basic.get, 1 KiB", 3, "get"),
        Figure("large messages, 100 KiB", 3, "huge"),
        Figure("large messages, 1 MiB", 3, "mebibyte"),
    ],
    "One node": [
        Figure("quorum queue, 12 B", 1, "small"),
        Figure("quorum queue, 1 KiB", 1, "large"),
        Figure("classic queue, 12 B", 1, "classic-small"),
        Figure("classic queue, 1 KiB", 1, "classic-large"),
        Figure("classic queue, 4 KiB", 1, "classic-4k"),
        Figure("classic queue, 100 KiB", 1, "classic-huge"),
        Figure("stream protocol, 12 B", 1, "native-small"),
        Figure("stream protocol, 1 KiB", 1, "native-large"),
        Figure("STOMP, quorum queue, 12 B", 1, "stomp-small"),
        Figure("STOMP, classic queue, 12 B", 1, "stomp-classic-small"),
        Figure("MQTT, QoS 0", 1, "mqtt-qos0"),
        Figure("MQTT, QoS 1", 1, "mqtt-qos1"),
    ],
}

IDLE = Figure("memory of an idle node", 1, "idle", "resident_bytes", " MB", 1e-6)

# A title may name facts of run.txt.
OTHER = {
    "A quiet virtual host's median wait for a confirm, while another one floods": [
        Figure("alone", 3, "neighbours", "alone.wait_ms", " ms"),
        *beside_flood("100 B to one queue", "small"),
        *beside_flood("1 kB to 100 queues", "queues"),
        *beside_flood("500 kB to one queue", "large"),
    ],
    "Consumers beside a publisher at full speed": [
        Figure("consumed of what is published: classic queue, 4 KiB", 1, "classic-4k", "consumed_share", " %", 100),
        Figure("classic queue, 100 KiB", 1, "classic-huge", "consumed_share", " %", 100),
        Figure("quorum queue, 100 KiB", 3, "huge", "consumed_share", " %", 100),
    ],
    "Memory and CPU": [
        IDLE,
        Figure("idle AMQP 0-9-1 connection with two channels", 1, "amqp091-idle", "bytes_each", " kB", 1e-3),
        Figure("idle AMQP 1.0 connection with two sessions", 1, "amqp10-idle", "bytes_each", " kB", 1e-3),
        Figure("idle MQTT connection", 1, "mqtt-idle", "bytes_each", " kB", 1e-3),
        Figure("peak with a million messages of 100 B in a quorum queue", 1, "fill-quorum", "peak_bytes", " MB", 1e-6),
        Figure("peak with a million messages of 1 KiB in a classic queue", 1, "fill-classic", "peak_bytes", " MB", 1e-6),
        Figure("CPU of all nodes at 2,000 messages/s", 3, "paced", "cores", " cores"),
        Figure("CPU of all nodes for a message of 1 KiB in a quorum queue", 3, "large", "cpu_us_each", " µs"),
        Figure("the same, encrypted between nodes", 3, "encrypted", "cpu_us_each", " µs", compared=False),
    ],
    "Ordinary rates, with each message confirmed and acknowledged by itself": [
        Figure("CPU of all nodes without clients", 3, "ordinary-idle", "cores", " cores"),
        *ordinary("20 messages/s over 20 queues", "ordinary-trickle"),
        *ordinary("500 messages/s in one queue", "ordinary-one-queue"),
        *ordinary("500 messages/s over 50 queues", "ordinary-services"),
    ],
    "Failover and declarations": [
        Figure("slowest confirm when the leader's node is killed", 3, "failover", "max_ms", " ms"),
        Figure("an MQTT fleet is back online after an outage", 3, "mqtt-fleet", "return_seconds", " s"),
        *(
            Figure(f"{kind} queues {phase}", 3, f"declare-{kind}", f"{phase}.per_second", "/s")
            for kind in ("classic", "quorum")
            for phase in ("declared", "bound", "deleted")
        ),
    ],
    "A rolling restart and a replaced node, with a backlog of {drill_mb} MB": [
        Figure("time until all replicas are current", 3, "drill", "until_current_seconds", " s"),
        Figure("written by all nodes", 3, "drill", "written_bytes", " MB", 1e-6),
        Figure("peak of a node's disk use", 3, "drill", "peak_disk_bytes", " MB", 1e-6),
        Figure("longest wait for a confirm", 3, "drill", "longest_confirm_seconds", " s"),
        Figure("published meanwhile", 3, "drill", "traffic_bytes", " MB", 1e-6),
    ],
    "Moving a backlog": [
        Figure("shovel, AMQP 0-9-1", 1, "shovel", "amqp091", "/s"),
        Figure("shovel, AMQP 1.0", 1, "shovel", "amqp10", "/s"),
        Figure("shovel, local", 1, "shovel", "local", "/s"),
        Figure("replay over the stream protocol, 12 B", 1, "native-replay", unit="/s"),
    ],
    "Backup and restore of 2 GB": [
        *(Figure(f"`warren backup {step}`", 1, "backup", step, " MB/s", 1e-6, compared=False) for step in ("create", "verify", "restore")),
        Figure("the disk's sequential writes, by `dd`", 1, "backup", "disk", " MB/s", 1e-6, compared=False),
    ],
    "HTTP API with 10,000 queues": many_queues(1, "classic", compared=True) + many_queues(3, "quorum", compared=False),
}

# The cases of cloud/bench.py, which need root.
CLOUD = [
    Figure("waiting for each confirm, 1 KiB", 3, "cloud-lone", unit="/s"),
    Figure("200 services on 100 queues, 1 KiB", 3, "cloud-services", unit="/s"),
    Figure("many messages in flight, 1 KiB", 3, "cloud-batched", unit="/s"),
    Figure("large messages, 100 KiB", 3, "cloud-large", unit=" MB/s", factor=0.1024),
    Figure("the same on disks of 4 ms, 500 IOPS and 100 MB/s", 3, "cloud-large-small", unit=" MB/s", factor=0.1024),
    Figure("the leader's disk stalls for 8 s: slowest confirm", 3, "cloud-leader-stalls", "max_ms", " ms"),
    Figure("the leader's disk takes 75 ms: p99 of confirms", 3, "cloud-leader-slow", "p99_ms", " ms"),
    Figure("the clients' own node's disk takes 300 ms: p99 until delivery", 3, "cloud-own-node-slow", "end_to_end_us.p99", " ms", 1e-3),
]

# What the brokers reach, and the key of the same measurement in the case `limit`.
LIMITS = [
    (Figure("confirms", 3, "confirm-only", unit="/s"), "confirms_per_second"),
    (Figure("CPU for each", 3, "confirm-only", "cpu_us_each", " µs"), "cpu_us_each"),
]

HEADLINES = [
    Figure("default durable queue, 3 nodes, 1 KiB", 3, "durable-large"),
    Figure("the same with 100 KiB", 3, "durable-huge"),
    Figure("quorum queue, 3 nodes, 12 B", 3, "small"),
    Figure("quorum queue, 3 nodes, 1 KiB", 3, "large"),
    Figure("the same, waiting for each confirm", 3, "confirm"),
    Figure("classic queue, 1 node, 1 KiB", 1, "classic-large"),
    Figure("MQTT, QoS 1", 1, "mqtt-qos1"),
    IDLE,
    Figure("memory under the 1 KiB quorum load", 3, "large", "resident_mb", " MB"),
]
