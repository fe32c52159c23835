"""Compares Warren with RabbitMQ on generated programs, and on RabbitMQ's configuration keys and variables."""

import argparse
import itertools
import sys
import tempfile
import time
from pathlib import Path

import scenario
from differential.allowed import explain_refusal
from differential.client import Client
from differential.configuration import Checker
from differential.generator import Generator
from differential.lockstep import Lockstep, Pace
from differential.shrink import shrink

FAST = Pace(pause=0, timeout=0.5)
# Lets background work finish between steps, so that a race in the program is not taken for a difference.
SLOW = Pace(pause=0.05, timeout=5)
MAX_REPORTS = 5


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--http", type=int, required=True, help="Warren's HTTP port")
    parser.add_argument("--rabbitmq-amqp", type=int, required=True, help="RabbitMQ's AMQP port")
    parser.add_argument("--rabbitmq-http", type=int, required=True, help="RabbitMQ's HTTP port")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first program; the next ones count up")
    parser.add_argument("--seconds", type=float, default=60, help="starts no program after this time")
    parser.add_argument("--warren-binary", type=Path, help="with --rabbitmq-prefix, also compares the configuration")
    parser.add_argument("--rabbitmq-prefix", type=Path, help="where RabbitMQ is installed")


def programs(run: scenario.Scenario) -> list[int]:
    """Prints the unexplained differences, and returns their seeds."""
    options = run.options
    lockstep = Lockstep(Client(options.rabbitmq_amqp, options.rabbitmq_http), Client(run.ports[0], options.http))
    deadline, differing, races = time.monotonic() + options.seconds, [], 0
    for seed in itertools.count(options.seed):
        steps = Generator(seed).program()
        if lockstep.run(steps, FAST):
            if difference := lockstep.run(steps, SLOW):
                print(f"seed {seed}\n{shrink(difference, lambda fewer: lockstep.run(fewer, FAST))}\n", file=sys.stderr)
                differing.append(seed)
            else:
                races += 1
        if time.monotonic() > deadline or len(differing) == MAX_REPORTS:
            break
    run.facts |= {"programs": seed - options.seed + 1, "steps": lockstep.steps_run, "races": races, "allowed": lockstep.allowed}
    return differing


def configuration(run: scenario.Scenario) -> list[str]:
    with tempfile.TemporaryDirectory() as scratch:
        checker = Checker(run.options.warren_binary, run.options.rabbitmq_prefix, Path(scratch))
        run.check("RabbitMQ's schemas were read", any(setting.get("key") == "heartbeat" for setting in checker.settings))
        run.facts["settings"] = len(checker.settings)
        return [str(refusal) for refusal in checker.refusals() if not explain_refusal(refusal)]


def body(run: scenario.Scenario) -> None:
    run.equal("the seeds with unexplained differences", programs(run), [])
    if run.options.rabbitmq_prefix:
        run.equal("the settings with unexplained differences", configuration(run), [])


if __name__ == "__main__":
    scenario.run("differential", body, arguments)
