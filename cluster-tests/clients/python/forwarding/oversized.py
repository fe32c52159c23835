"""Messages that the peer takes, and that are too large for the home cluster."""

from collections import Counter

import pika
import pytest
from harness.wait import until

from .site import Site


def fill_around_a_large_message(site: Site, size: int) -> None:
    """The queue drops a message that comes back."""
    site.fill("q", 10, x_queue_type="quorum", x_delivery_limit=0)
    site.channel.basic_publish("", "q", bytes(size), pika.BasicProperties(message_id="large"))
    site.publish("q", range(10, 20))
    site.await_depth("q", 21)


@pytest.mark.parametrize(
    ("destination", "most_copies"),
    [({"dest_queue": "q"}, 2), ({"dest_protocol": "amqp10", "dest_address": "/queues/q"}, 3)],
    ids=["amqp091", "amqp10"],
)
def test_a_shovel_waits_at_the_message(home: Site, peer: Site, destination: dict, most_copies: int) -> None:
    size = home.node["max_message_size"] + 1
    fill_around_a_large_message(peer, size)
    home.queue("q")
    peer.shovel(src_queue="q", dest_uri=home.uri, reconnect_delay=0.1, **destination)
    status = until(peer.shovel_status, lambda status: f'"large" of {size} bytes' in status.get("reason", ""))
    assert status["state"] == "terminated"

    copies = Counter(int(body) for _, _, body in home.take("q", home.depth("q")))
    assert set(copies) >= set(range(10)) and max(copies.values()) <= most_copies, copies


def test_a_queue_link_goes_on_past_the_message(home: Site, peer: Site) -> None:
    fill_around_a_large_message(peer, home.node["max_message_size"] + 1)
    home.queue("q")
    home.upstream(peer.uri, reconnect_delay=0.1)
    home.policy("^q$")
    home.expect("q", range(20))

    [link] = home.links(1, "error")
    assert '"large"' in link["error"] and "max_message_size" in link["error"]
    until(lambda: peer.api("GET", f"queues/{peer.v}/q").get("messages_unacknowledged") == 1)
