"""Messages that the peer takes, and that are too large for the home cluster."""

from collections import Counter

import pika
from harness.wait import until

from .site import Site


def fill_around_a_large_message(site: Site, size: int) -> None:
    """The queue drops a message that comes back."""
    site.fill("q", 10, x_queue_type="quorum", x_delivery_limit=0)
    site.channel.basic_publish("", "q", bytes(size), pika.BasicProperties(message_id="large"))
    site.publish("q", range(10, 20))
    site.await_depth("q", 21)


def check_that_a_shovel_waits(home: Site, peer: Site, most_copies: int, **destination: str) -> None:
    size = home.node["max_message_size"] + 1
    fill_around_a_large_message(peer, size)
    home.queue("q")
    peer.shovel(src_queue="q", dest_uri=home.uri, reconnect_delay=0.1, **destination)
    status = until(peer.shovel_status, lambda status: f'"large" of {size} bytes' in status.get("reason", ""))
    assert status["state"] == "terminated"

    copies = Counter(int(body) for _, _, body in home.take("q", home.depth("q")))
    assert set(copies) >= set(range(10)) and max(copies.values()) <= most_copies, copies


# Two tests and not two parameters: a virtual host has its test's name, and the first shovel could reach the second one.
def test_a_shovel_waits_at_the_message(home: Site, peer: Site) -> None:
    check_that_a_shovel_waits(home, peer, 2, dest_queue="q")


def test_an_amqp10_shovel_waits_at_the_message(home: Site, peer: Site) -> None:
    check_that_a_shovel_waits(home, peer, 3, dest_protocol="amqp10", dest_address="/queues/q")


def test_a_queue_link_goes_on_past_the_message(home: Site, peer: Site) -> None:
    fill_around_a_large_message(peer, home.node["max_message_size"] + 1)
    home.queue("q")
    home.upstream(peer.uri, reconnect_delay=0.1)
    home.policy("^q$")
    home.expect("q", range(20))

    [link] = home.links(1, "error")
    assert '"large"' in link["error"] and "max_message_size" in link["error"]
    until(lambda: peer.api("GET", f"queues/{peer.v}/q").get("messages_unacknowledged") == 1)
