"""A Celery and a Dramatiq application that configure nothing but the broker's address."""

import os
from pathlib import Path

import dramatiq
from celery import Celery
from dramatiq.brokers.rabbitmq import RabbitmqBroker

app = Celery("amqp091.default_tasks", broker=os.environ["TASKS_BROKER"], backend="rpc://")
dramatiq.set_broker(RabbitmqBroker(url=os.environ["TASKS_BROKER"]))


@app.task(bind=True)
def add_at_third_attempt(self, a, b):
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return [a + b, self.request.retries]


@dramatiq.actor(max_retries=2, min_backoff=100, max_backoff=200)
def fail(path, times):
    with open(path, "a") as attempts:
        attempts.write("x")
    if len(Path(path).read_text()) <= times:
        raise RuntimeError("this attempt is meant to fail")
