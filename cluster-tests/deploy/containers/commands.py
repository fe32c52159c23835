"""Runs programs, and waits for their effects."""

import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

# In seconds. An emulated machine needs more.
TIMEOUT = int(os.environ.get("WARREN_TEST_TIMEOUT", "120"))

T = TypeVar("T")


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def until(what: str, find: Callable[[], T]) -> T:
    deadline = time.monotonic() + TIMEOUT
    while not (found := find()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)
    return found
