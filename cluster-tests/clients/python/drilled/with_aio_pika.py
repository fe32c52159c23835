"""Programs for `warren try --faults` that leave the reconnecting to aio-pika. The argument names one."""

import asyncio
import contextlib
import os
import sys

import aio_pika


async def publish(channel):
    await channel.default_exchange.publish(aio_pika.Message(b"job"), "jobs", timeout=5)


async def retries_a_failed_publish(channel):
    while True:
        with contextlib.suppress(Exception):
            await publish(channel)
        await asyncio.sleep(0.2)


async def loses_its_publishing_task(channel):
    """Broken: the first error ends the loop, while the library brings the consumer back."""
    with contextlib.suppress(Exception):
        while True:
            await publish(channel)
            await asyncio.sleep(0.2)


async def main():
    connection = await aio_pika.connect_robust(os.environ["AMQP_URL"], reconnect_interval=1)
    channel = await connection.channel()
    queue = await channel.declare_queue("jobs", durable=True)
    await queue.consume(aio_pika.IncomingMessage.ack)
    await globals()[sys.argv[1]](channel)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
