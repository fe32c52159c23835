"""Java programs must get every message while each node is killed in turn, and after a rolling restart.

To have a node killed, this program creates the file `down-INDEX` in its directory. The test starts the node again when
the file is gone. The programs' output is in that directory too.
"""

import argparse
import json
import re
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pika
from harness.ctl import run_ctl
from harness.wait import eventually
from scenario import QUORUM, Scenario, run

SOURCES = Path(__file__).parents[1] / "java/consumers"
# `setup.sh maven` puts the libraries beside the virtual environment.
JARS = Path(sys.prefix).parent / "java/*"
JVM_OPTIONS = ["-Xmx128m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
TIMEOUT_SECONDS = 120
# Long enough for the clients to reconnect while the node is still down.
OUTAGE_SECONDS = 15

# The node on which each queue is declared, and its arguments. Spring Boot connects only to node 0.
QUEUES = {
    "jms": (0, QUORUM),
    "jms-results": (1, QUORUM),
    "events": (2, {"x-queue-type": "stream"}),
    "one-replica": (1, {"x-queue-type": "stream", "x-initial-cluster-size": 1}),
    "slow": (0, {"x-queue-type": "classic", "x-consumer-timeout": 3000}),
}


def wait(scenario: Scenario, what: str, condition: Callable[[], bool]) -> None:
    scenario.check(what, eventually(condition, TIMEOUT_SECONDS))


def ctl(scenario: Scenario, node: int, *command: str) -> None:
    run_ctl(scenario.options.nodes[node]["ctl"], *command, show=True)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def start_programs(scenario: Scenario) -> None:
    directory = scenario.options.dir
    compiler = ["javac", *(f"-J{option}" for option in JVM_OPTIONS), "--release", "25", "-proc:none"]
    subprocess.run([*compiler, "-cp", JARS, "-d", directory, *SOURCES.glob("*.java")], check=True)

    streams = scenario.options.stream_ports.split(",")
    programs = {
        "JmsConsumer": [",".join(f"amqp://127.0.0.1:{port}" for port in scenario.ports)],
        "SpringConsumer": ["--spring.amqp.rabbitmq.host=127.0.0.1", f"--spring.amqp.rabbitmq.port={scenario.ports[0]}"],
        "StreamConsumer": [",".join(f"rabbitmq-stream://guest:guest@127.0.0.1:{port}" for port in streams)],
    }
    for name, options in programs.items():
        with (directory / f"{name}.out").open("w") as output:
            command = ["java", *JVM_OPTIONS, "-cp", f"{JARS}:{directory}:{SOURCES}", name, *options]
            subprocess.Popen(command, stdout=output, stderr=output)


def received(scenario: Scenario, queue: str) -> list[str]:
    output = "".join(path.read_text() for path in scenario.options.dir.glob("*Consumer.out"))
    return re.findall(rf"^received {queue} (\S+)\n", output, re.MULTILINE)


def publish(scenario: Scenario, queues: list[str], bodies: list[str]) -> None:
    with scenario.connect(heartbeat=0) as connection:
        channel = connection.channel()
        channel.tx_select()
        for queue in queues:
            for text in bodies:
                channel.basic_publish("", queue, text, pika.BasicProperties(delivery_mode=2))
        channel.tx_commit()


def publish_round(scenario: Scenario, name: str, count: int = 50) -> list[str]:
    bodies = [f"{name}-{number}" for number in range(count)]
    publish(scenario, ["jms", "events", "slow"], bodies)
    return bodies


def check_arrival(scenario: Scenario, bodies: list[str]) -> None:
    last = bodies[-1]
    for queue in ["jms", "jms-results", "events", "slow"]:
        wait(scenario, f"{queue} delivers up to {last}", lambda q=queue: set(bodies) <= set(received(scenario, q)))

    # Spring's listener starts at the end of a stream whenever it connects, so it may miss a single message.
    def follows_stream() -> bool:
        publish(scenario, ["one-replica"], [last])
        return eventually(lambda: last in received(scenario, "one-replica"), 1)

    wait(scenario, f"one-replica delivers {last}", follows_stream)


def kill_and_restart(scenario: Scenario, node: int) -> None:
    request = scenario.options.dir / f"down-{node}"
    request.touch()
    wait(scenario, "the node is down", lambda: not is_listening(scenario.ports[node]))
    if node == QUEUES["one-replica"][0]:
        ctl(scenario, 0, "close_all_connections", "reconnect while a stream has no replica")
    time.sleep(OUTAGE_SECONDS)

    request.unlink()
    wait(scenario, "the node is back", lambda: is_listening(scenario.ports[node]))
    ctl(scenario, node, "await_startup")


def body(scenario: Scenario) -> None:
    for queue, (node, queue_arguments) in QUEUES.items():
        with scenario.connect(node) as connection:
            connection.channel().queue_declare(queue, durable=True, arguments=queue_arguments)
    start_programs(scenario)

    backlog = publish_round(scenario, "backlog", 200)
    check_arrival(scenario, backlog)
    scenario.equal("jobs of a listener that keeps settling", sorted(received(scenario, "slow")), sorted(backlog))
    publish(scenario, ["slow"], ["hang"])
    wait(scenario, "a job that timed out comes again", lambda: received(scenario, "slow").count("hang") >= 2)

    for node in range(len(scenario.ports)):
        under_way = publish_round(scenario, f"before-kill-{node}")
        kill_and_restart(scenario, node)
        check_arrival(scenario, under_way + publish_round(scenario, f"after-kill-{node}"))

    under_way = publish_round(scenario, "before-restart")
    ctl(scenario, 1, "rolling_restart", "--accept-pause")
    check_arrival(scenario, under_way + publish_round(scenario, "after-restart"))


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(limit=900)
    parser.add_argument("--stream-ports", required=True, help="the nodes' ports for the stream protocol")
    parser.add_argument("--nodes", type=json.loads, required=True, help="each node's command line, as JSON")
    parser.add_argument("--dir", type=Path, required=True, help="for classes, output and requests to kill a node")


if __name__ == "__main__":
    run("java_consumers", body, arguments)
