"""Draws programs of all families, and compares the brokers on a range of them."""

import sys
import time
from collections import Counter
from dataclasses import dataclass, field

from .crossing import Crossing
from .generator import Generator
from .lockstep import Lockstep, Pace
from .provisioning import Provisioning
from .sharing import Sharing
from .shrink import shrink
from .step import Step

FAMILIES: list[type[Generator]] = [Generator, Sharing, Sharing, Crossing, Provisioning]
FAST = Pace(pause=0, timeout=0.5)
# Lets background work finish between steps, so that a race in the program is not taken for a difference.
SLOW = Pace(pause=0.05, timeout=5)
# Shrinking takes many runs, and further differences often have the same cause.
MAX_REPORTS = 2


@dataclass
class Outcome:
    differing_seeds: list[int] = field(default_factory=list)
    # Programs, steps and races.
    counts: Counter[str] = field(default_factory=Counter)
    # How often each row of the manual explained a difference.
    allowed: Counter[str] = field(default_factory=Counter)


def program(seed: int) -> list[Step]:
    return FAMILIES[seed % len(FAMILIES)](seed).program()


def compare(lockstep: Lockstep, seeds: range, deadline: float) -> Outcome:
    """Prints the unexplained differences. Starts no program after the deadline, which is a time of `time.monotonic`."""
    outcome = Outcome(allowed=lockstep.allowed)
    for seed in seeds:
        steps = program(seed)
        outcome.counts["programs"] += 1
        if lockstep.run(steps, FAST):
            if difference := lockstep.run(steps, SLOW):
                print(f"seed {seed}\n{shrink(difference, lambda fewer: lockstep.run(fewer, FAST))}\n", file=sys.stderr)
                outcome.differing_seeds.append(seed)
            else:
                outcome.counts["races"] += 1
        if time.monotonic() > deadline or len(outcome.differing_seeds) == MAX_REPORTS:
            break

    outcome.counts["steps"] = lockstep.steps_run
    return outcome
