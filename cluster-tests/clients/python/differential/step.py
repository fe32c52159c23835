"""What a program is made of, and what a broker answers."""

from dataclasses import dataclass, field
from typing import Any

# What programs call their virtual host. Users and global parameters begin with it too, so that each client can put its own
# name in its place, and several programs can run on one broker at a time.
VHOST = "differential"
# Stands for the last segment of the latest `Location` header.
LOCATION = "LOCATION"


@dataclass(frozen=True)
class Step:
    """An AMQP 0-9-1 method on a channel, an HTTP verb with a `path` and a `body`, or an action such as `mqtt.publish`.

    The tens of a channel's number name its connection.
    """

    method: str
    values: dict[str, Any]
    channel: int = 1

    def is_sent_with(self, following: Step) -> bool:
        """Only the methods of one channel have an order, so only they are pipelined."""
        return "pipelined" in self.values and following.channel == self.channel

    def __str__(self) -> str:
        return f"{self.channel} {self.method} {self.values!a}"


@dataclass
class Reply:
    """`code` is 200 or an HTTP status for success. Error texts are shown but not compared."""

    code: int
    value: Any = None
    text: str = field(default="", compare=False)
