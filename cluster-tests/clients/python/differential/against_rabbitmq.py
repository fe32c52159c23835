"""Compares Warren with RabbitMQ on generated programs, and on RabbitMQ's configuration keys and variables."""

import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from scenario import Scenario

from differential.allowed import explain_refusal
from differential.client import Client
from differential.configuration import Checker
from differential.lockstep import Lockstep
from differential.programs import Outcome, compare
from differential.step import VHOST

# Programs that run at a time, each in a virtual host of its own. Much of a program's time is spent waiting for disks.
JOBS = 4


def job(number: int, http_ports: list[int], seeds: range, deadline: float) -> Outcome:
    lockstep = Lockstep(*(Client(port, f"{VHOST}{number}") for port in http_ports))
    return compare(lockstep, seeds[number::JOBS], deadline)


def programs(run: Scenario) -> list[int]:
    """Returns the seeds of the unexplained differences."""
    options = run.options
    seeds = range(options.seed, options.seed + options.programs)
    deadline = time.monotonic() + options.seconds
    with ProcessPoolExecutor(JOBS) as pool:
        jobs = [pool.submit(job, number, [options.rabbitmq_http, options.http], seeds, deadline) for number in range(JOBS)]
    outcomes = [each.result() for each in jobs]

    run.facts |= sum((outcome.counts for outcome in outcomes), Counter())
    run.facts["allowed"] = sum((outcome.allowed for outcome in outcomes), Counter())
    return sorted(seed for outcome in outcomes for seed in outcome.differing_seeds)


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
