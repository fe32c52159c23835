"""A Celery application that configures nothing but the brokers' addresses."""

import os
import time
from pathlib import Path

from celery import Celery

app = Celery("tasks", broker=os.environ["TASKS_BROKER"])


@app.task
def note(directory: str, number: int) -> None:
    """Later tasks wait for the file `go`, so that the worker holds some and the queue the rest."""
    while number >= 20 and not Path(directory, "go").exists():
        time.sleep(0.02)
    Path(directory, f"{number}.done").touch()
