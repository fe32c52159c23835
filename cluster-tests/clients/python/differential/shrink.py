"""Reduces a difference to the few steps and fields that cause it."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from .difference import Difference
from .step import Step

# The members of a step that are tables of optional entries, or lead to them.
TABLES = ("arguments", "properties", "headers", "definition", "body")


def smaller(values: dict[str, Any], optional: bool = False) -> Iterator[dict[str, Any]]:
    """The values with one flag or table entry less."""
    for name, value in values.items():
        if optional or value is True:
            yield {key: kept for key, kept in values.items() if key != name}
        if name in TABLES and isinstance(value, dict):
            yield from (values | {name: inner} for inner in smaller(value, optional=name != "body"))


def shrink(difference: Difference, run: Callable[[list[Step]], Difference | None]) -> Difference:
    def attempt(steps: list[Step]) -> bool:
        nonlocal difference
        found = run(steps)
        if found and (found.aspect, found.steps[-1].method) == (difference.aspect, difference.steps[-1].method):
            difference = found
            return True
        return False

    size = len(difference.steps)
    while size > 1:
        size, start = (size + 1) // 2, 0
        while start < len(difference.steps) - 1:
            steps = difference.steps
            if not attempt(steps[:start] + steps[min(start + size, len(steps) - 1) :]):
                start += size
    index = 0
    while index < len(difference.steps):
        steps, step = difference.steps, difference.steps[index]
        if not any(attempt([*steps[:index], replace(step, values=less), *steps[index + 1 :]]) for less in smaller(step.values)):
            index += 1
    return difference
