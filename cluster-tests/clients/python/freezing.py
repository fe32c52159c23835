"""Stops a process as a stall of its machine would."""

import os
import signal
import time
from pathlib import Path

STOP_TIMEOUT = 10


def thread_states(pid: int) -> set[str]:
    states = set()
    for thread in Path(f"/proc/{pid}/task").iterdir():
        try:
            states.add((thread / "stat").read_text().rpartition(") ")[2][0])
        except (FileNotFoundError, ProcessLookupError):
            continue
    return states


def freeze(pid: int) -> None:
    """Returns once the process does nothing more. On a busy machine its threads go on for a while after the signal."""
    os.kill(pid, signal.SIGSTOP)
    deadline = time.monotonic() + STOP_TIMEOUT
    # A thread that waits for a disk stops when the disk replies.
    while (states := thread_states(pid)) not in ({"T"}, {"T", "D"}):
        assert time.monotonic() < deadline, f"process {pid} does not stop: its threads are {states}"
        time.sleep(0.001)
