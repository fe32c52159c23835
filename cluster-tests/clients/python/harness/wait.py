"""Waits for conditions. A limit only ends a wait that is stuck, so it is generous."""

import time
from collections.abc import Callable

from harness import Failed

# In seconds.
TIMEOUT = 60


def eventually(condition: Callable[[], object], seconds: float = TIMEOUT, every: float = 0.05) -> bool:
    """Whether the condition became true in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(every)
    return True


def until[T](
    read: Callable[[], T], holds: Callable[[T], object] = bool, *, what: str = "a condition", seconds: float = TIMEOUT, every: float = 0.1
) -> T:
    """Returns the first value of `read` for which `holds` is true. A failure shows the last value."""
    latest: list[T] = []

    def attempt() -> object:
        latest[:] = [read()]
        return holds(latest[0])

    if not eventually(attempt, seconds, every):
        raise Failed(f"timed out waiting for {what}, at {latest[0]!r}")
    return latest[0]


def wait_for[T](what: str, read: Callable[[], T], seconds: float = TIMEOUT, every: float = 0.1) -> T:
    """Returns the first value of `read` that is true."""
    return until(read, what=what, seconds=seconds, every=every)


def becomes(read: Callable[[], object], expected: object, seconds: float = TIMEOUT, every: float = 0.05) -> None:
    until(read, lambda value: value == expected, what=repr(expected), seconds=seconds, every=every)


def equal(got: object, expected: object) -> None:
    assert got == expected, f"got {got!r}, expected {expected!r}"
