"""Runs programs, and waits for their effects."""

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

from harness.wait import wait_for

# In seconds. An emulated machine needs more.
TIMEOUT = int(os.environ.get("WARREN_TEST_TIMEOUT", "120"))


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def until[T](what: str, find: Callable[[], T]) -> T:
    return wait_for(what, find, TIMEOUT)
