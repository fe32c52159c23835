"""taskiq with its option for the delayed message exchange, and otherwise its defaults."""

import asyncio
import time

from mqtt.case import Case, equal
from taskiq.api import run_receiver_task
from taskiq_aio_pika import AioPikaBroker


async def run_tasks(url: str) -> tuple[str, float]:
    broker = AioPikaBroker(url, delayed_message_exchange_plugin=True)
    broker.is_worker_process = True
    done: asyncio.Queue[str] = asyncio.Queue()

    @broker.task
    async def report(name: str) -> None:
        done.put_nowait(name)

    await broker.startup()
    worker, sent = asyncio.create_task(run_receiver_task(broker)), time.monotonic()
    await report.kicker().with_labels(delay=3600).kiq("in an hour")
    await report.kicker().with_labels(delay=1).kiq("in a second")
    first, waited = await asyncio.wait_for(done.get(), 60), time.monotonic() - sent
    worker.cancel()
    await broker.shutdown()
    return first, waited


def test_taskiq_runs_a_delayed_task(case: Case) -> None:
    first, waited = asyncio.run(run_tasks(f"amqp://guest:guest@127.0.0.1:{case.port()}/{case.vhost}"))
    equal(first, "in a second")
    assert waited >= 1, waited
