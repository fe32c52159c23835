"""Compares Warren with RabbitMQ on generated programs, and on RabbitMQ's configuration keys and variables."""

import itertools
import sys
import tempfile
import time
from pathlib import Path

from scenario import Scenario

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


def programs(run: Scenario) -> list[int]:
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


def configuration(run: Scenario) -> list[str]:
    with tempfile.TemporaryDirectory() as scratch:
        checker = Checker(run.options.warren_binary, run.options.rabbitmq_prefix, Path(scratch))
        run.check("RabbitMQ's schemas were read", any(setting.get("key") == "heartbeat" for setting in checker.settings))
        run.facts["settings"] = len(checker.settings)
        return [str(refusal) for refusal in checker.refusals() if not explain_refusal(refusal)]


def test_programs_get_the_same_replies(scenario: Scenario) -> None:
    assert programs(scenario) == []


def test_rabbitmqs_settings_are_accepted(scenario: Scenario) -> None:
    assert configuration(scenario) == []
