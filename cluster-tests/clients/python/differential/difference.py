"""What two brokers answered differently to a program."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from .client import Reply, Step


@dataclass
class Difference:
    """`steps` ends with the step that showed it. `aspect` is "reply", "depth QUEUE" or the source of an event."""

    steps: list[Step]
    aspect: str
    rabbitmq: Any
    warren: Any
    connection_ended: bool = False

    def __str__(self) -> str:
        lines = [str(step) for step in self.steps]
        for where, rabbitmq, warren in unequal_parts(self.aspect, self.rabbitmq, self.warren):
            lines += [f"{where!a} differs", f"  RabbitMQ: {rabbitmq!a}", f"  Warren:   {warren!a}"]
        return "\n".join(lines)


def unequal_parts(where: str, left: Any, right: Any) -> Iterator[tuple[str, Any, Any]]:
    if left == right:
        return
    if isinstance(left, Reply) and left.code == right.code:
        yield from unequal_parts(where, left.value, right.value)
    elif isinstance(left, dict) and isinstance(right, dict):
        for key in left | right:
            yield from unequal_parts(f"{where}.{key}", left.get(key, "(absent)"), right.get(key, "(absent)"))
    elif isinstance(left, list) and isinstance(right, list) and len(left) == len(right):
        for index, pair in enumerate(zip(left, right, strict=True)):
            yield from unequal_parts(f"{where}[{index}]", *pair)
    else:
        yield where, left, right
