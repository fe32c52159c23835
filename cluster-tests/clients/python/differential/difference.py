"""What two brokers answered differently to a program."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from .step import Reply, Step

ABSENT = "(absent)"


@dataclass
class Difference:
    """`steps` ends with the step that showed it. `aspect` is "reply", "depth QUEUE" or the source of an event."""

    steps: list[Step]
    aspect: str
    rabbitmq: Any
    warren: Any
    # At any step so far.
    connection_ended: bool = False
    # At the last step.
    channel_ended: bool = False
    # Both brokers have delivered the same messages, if not to the same consumers.
    same_messages: bool = False

    def __str__(self) -> str:
        lines = [str(step) for step in self.steps]
        for where, rabbitmq, warren in unequal_parts(self.aspect, self.rabbitmq, self.warren):
            lines += [f"{where!a} differs", f"  RabbitMQ: {rabbitmq!a}", f"  Warren:   {warren!a}"]
        return "\n".join(lines)


def mentions(steps: list[Step], *patterns: str) -> bool:
    """Whether each regular expression occurs in some step."""
    return all(any(re.search(pattern, str(step)) for step in steps) for pattern in patterns)


def unequal_parts(where: str, left: Any, right: Any) -> Iterator[tuple[str, Any, Any]]:
    if left == right:
        return
    if isinstance(left, Reply) and left.code == right.code:
        yield from unequal_parts(where, left.value, right.value)
    elif isinstance(left, dict) and isinstance(right, dict):
        for key in left | right:
            yield from unequal_parts(f"{where}.{key}", left.get(key, ABSENT), right.get(key, ABSENT))
    elif isinstance(left, list) and isinstance(right, list) and len(left) == len(right):
        for index, pair in enumerate(zip(left, right, strict=True)):
            yield from unequal_parts(f"{where}[{index}]", *pair)
    else:
        yield where, left, right
