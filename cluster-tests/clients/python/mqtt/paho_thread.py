"""Ending a paho client that runs its network loop in a thread."""

from contextlib import suppress

from paho.mqtt.client import Client


def disconnect(client: Client) -> None:
    """Disconnects, and returns when the client's thread has ended."""
    client.disconnect()
    # The thread clears paho's reference to it as it ends, which can be between `loop_stop`'s check and its join.
    with suppress(AttributeError):
        client.loop_stop()
