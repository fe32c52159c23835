"""Workers take numbered jobs through two stages while they and the nodes are killed. Each result must arrive once.

The jobs are published in rounds, and each round's kills come while its jobs are under way. To have a node killed, this
program creates the file `kill-INDEX` in its directory. The test removes the file once that node runs again.
"""

import argparse
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pika
from harness.api import expect
from harness.wait import eventually
from pika.adapters.blocking_connection import BlockingChannel
from scenario import QUORUM, Scenario, consume_within, run

STAGES = [("jobs", "steps"), ("steps", "results")]
WORKERS_PER_STAGE = 4
JAVA_SOURCE = Path(__file__).parents[2] / "java/Worker.java"
JARS = ":".join(f"/usr/share/java/{name}.jar" for name in ["amqp-client", "slf4j-api", "slf4j-nop"])
TIMEOUT_SECONDS = 300


class Worker:
    """A worker's process, which ends with this program."""

    def __init__(self, command: list[str]) -> None:
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=sys.stderr)

    def kill_and_restart(self) -> None:
        self.process.kill()
        self.process.communicate()
        self.process = subprocess.Popen(self.process.args, stdin=subprocess.PIPE, stdout=sys.stderr)


def worker_program(client: str, directory: Path) -> list[str]:
    if client == "pika":
        return [sys.executable, "-m", "atomic.worker"]
    subprocess.run(["javac", "--release", "25", "-cp", JARS, "-d", directory, JAVA_SOURCE], check=True)
    return ["java", "-Xmx64m", "-XX:TieredStopAtLevel=1", "-cp", f"{JARS}:{directory}", "Worker"]


def wait(scenario: Scenario, what: str, condition: Callable[[], bool]) -> None:
    scenario.check(what, eventually(condition, TIMEOUT_SECONDS))


def counts(channel: BlockingChannel, queue: str) -> pika.spec.Queue.DeclareOk:
    return channel.queue_declare(queue, passive=True).method


def run_round(scenario: Scenario, jobs: range, node: int, worker: Worker) -> None:
    """Publishes the jobs, and kills the node and the worker once the first tenth has passed both stages."""
    with scenario.connect(node + 1, heartbeat=0) as connection:
        channel = connection.channel()
        wait(scenario, "all workers consume",
             lambda: all(counts(channel, source).consumer_count >= WORKERS_PER_STAGE for source, _ in STAGES))

        # The first publish is outside the guarantee, so it is made while all nodes run.
        channel.tx_select()
        for number in jobs:
            channel.basic_publish("", "jobs", str(number), pika.BasicProperties(delivery_mode=2))
        channel.tx_commit()
        wait(scenario, "results arrive", lambda: counts(channel, "results").message_count > jobs[len(jobs) // 10])

    request = scenario.options.dir / f"kill-{node}"
    request.touch()
    worker.kill_and_restart()
    wait(scenario, "the node is back", lambda: not request.exists())


def is_drained(scenario: Scenario, queue: str) -> bool:
    listed = expect(scenario.options.http, "GET", f"queues/%2F/{queue}", timeout=TIMEOUT_SECONDS).json()
    return listed.get("messages") == 0 and listed.get("results_waiting") == 0


def check_results(scenario: Scenario) -> None:
    # Only once both stages are empty can no further duplicate arrive.
    wait(scenario, "both stages drain", lambda: all(is_drained(scenario, source) for source, _ in STAGES))
    channel = scenario.connect().channel()
    count = counts(channel, "results").message_count
    _, deliveries = consume_within(channel, "results", count, TIMEOUT_SECONDS, auto_ack=True)
    scenario.equal("results read", len(deliveries), count)

    # A result has its job's number, and the client that served it in each stage.
    results = [body.decode().split() for _, _, body in deliveries]
    arrived = Counter(int(result[0]) for result in results)
    expected = Counter(range(scenario.options.jobs))
    scenario.facts.update(results=count, paths=Counter(" ".join(result[1:]) for result in results))
    scenario.equal("lost results", list(expected - arrived), [])
    scenario.equal("repeated results", list(arrived - expected), [])
    for stage in [1, 2]:
        scenario.equal("clients that worked", {result[stage] for result in results}, set(scenario.options.clients))


def body(scenario: Scenario) -> None:
    options = scenario.options
    for node, queue in enumerate(["jobs", "steps", "results"]):
        with scenario.connect(node) as connection:
            connection.channel().queue_declare(queue, durable=True, arguments=QUORUM)

    programs = [worker_program(client, options.dir) for client in options.clients]
    workers = [
        Worker([*programs[index % len(programs)], options.ports, *stage])
        for index in range(WORKERS_PER_STAGE)
        for stage in STAGES
    ]
    for index in range(options.rounds):
        jobs = range(index * options.jobs // options.rounds, (index + 1) * options.jobs // options.rounds)
        run_round(scenario, jobs, index % len(scenario.ports), workers[index % len(workers)])
    check_results(scenario)


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(limit=3000)
    parser.add_argument("--jobs", type=int, required=True)
    parser.add_argument("--rounds", type=int, required=True, help="each round kills one node and one worker")
    parser.add_argument("--clients", type=lambda text: text.split(","), required=True, help="pika, java or pika,java")
    parser.add_argument("--http", type=int, required=True, help="the port of a node's HTTP API")
    parser.add_argument("--dir", type=Path, required=True, help="for compiled classes and requests to kill a node")


if __name__ == "__main__":
    run("two_stages", body, arguments)
