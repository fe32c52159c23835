"""The members of a message or resource that may differ without ending a program.

Each rule names its row in docs/reference/compatibility.md.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .difference import ABSENT, Difference, mentions, unequal_parts
from .step import Step


@dataclass
class Member:
    """`where` is its path, such as "consumer q0[0].properties.timestamp"."""

    where: str
    rabbitmq: Any
    warren: Any
    difference: Difference

    @property
    def steps(self) -> list[Step]:
        return self.difference.steps

    def follows(self, *patterns: str) -> bool:
        return mentions(self.steps, *patterns)

    def is_at(self, pattern: str) -> bool:
        return bool(re.search(f"(?:{pattern})$", self.where))

    def is_delivered_by_a_stream(self, pattern: str) -> bool:
        """Whether it is such a member of a stream's delivery. Not every program names the consumer after its stream."""
        has_offset = "x-stream-offset" in str(self.difference.rabbitmq)
        return self.is_at(f"consumer stream.*{pattern}") or (has_offset and self.is_at(f"consumer .*{pattern}"))

    def was_published(self, pattern: str) -> bool:
        """Whether the expression occurs in the latest publish."""
        publishes = [step for step in self.steps if step.values.get("path", step.method).endswith("publish")]
        return any(re.search(pattern, str(step)) for step in publishes[-1:])


MemberRule = Callable[[Member], bool]
MEMBER_RULES: list[tuple[str, MemberRule]] = []


def member_rule(topic: str) -> Callable[[MemberRule], MemberRule]:
    return lambda function: MEMBER_RULES.append((topic, function)) or function


def explain_member(difference: Difference, where: str, rabbitmq: Any, warren: Any) -> str | None:
    member = Member(where, rabbitmq, warren, difference)
    return next((topic for topic, applies in MEMBER_RULES if applies(member)), None)


def explain_members(difference: Difference) -> set[str]:
    """The rows that explain all unequal members, or none if any is unexplained."""
    topics = {explain_member(difference, *part) for part in unequal_parts(difference.aspect, difference.rabbitmq, difference.warren)}
    return set() if None in topics else topics


def number(header: Any) -> int:
    """A count in a field table or in JSON."""
    if header == ABSENT:
        return 0
    return header[1] if isinstance(header, tuple) else int(header)


@member_rule("Delivery counts")
def mark_of_a_dead_letter(member: Member) -> bool:
    is_dead_letter = "x-death" in str(member.difference.rabbitmq)
    return member.is_at("redelivered") and member.rabbitmq is True and is_dead_letter and member.follows("quorum")


@member_rule("Delivery counts")
def count_of_a_dead_letter(member: Member) -> bool:
    """RabbitMQ carries on only the failures that were no requeues, and shows them only until the next return."""
    if not member.is_at("x-delivery-count") or member.warren == ABSENT:
        return False
    is_larger = number(member.rabbitmq) < number(member.warren)
    return is_larger and "x-death" in str(member.difference.rabbitmq) and member.follows("requeue|channel.close")


@member_rule("Consumer count of a quorum queue")
def holder_counts_as_consumer(member: Member) -> bool:
    return member.is_at("reply.consumers") and member.rabbitmq > member.warren and member.follows("quorum", "basic.get|/get'|basic.cancel")


@member_rule("Consumer count of a quorum queue")
def waiting_consumer(member: Member) -> bool:
    return member.is_at("reply.consumers") and member.rabbitmq < member.warren and member.follows("quorum.*single-active")


@member_rule("Users without a password")
def unused_algorithm(member: Member) -> bool:
    updates = [step.values["body"] for step in member.steps if step.method == "PUT" and step.values["path"].startswith("users/")]
    return member.is_at("hashing_algorithm") and not {"password", "password_hash"} & set(updates[-1])


@member_rule("Default password hash")
def default_algorithm(member: Member) -> bool:
    algorithms = ("rabbit_password_hashing_sha256", "rabbit_password_hashing_pbkdf2_sha256")
    return member.is_at("hashing_algorithm") and (member.rabbitmq, member.warren) == algorithms


@member_rule("Delivery mode from MQTT")
def delivery_mode_of_qos_0(member: Member) -> bool:
    is_missing = member.is_at("delivery_mode|persistent") and member.rabbitmq in (1, "1") and member.warren == ABSENT
    # HTTP shows an empty list for no properties.
    was_the_only_one = member.is_at("properties") and (member.rabbitmq, member.warren) == ({"delivery_mode": 1}, [])
    return (is_missing or was_the_only_one) and member.was_published("mqtt.publish.*'qos': 0")


@member_rule("Properties from a stream")
def transient_from_a_stream(member: Member) -> bool:
    return member.is_at("persistent") and (member.rabbitmq, member.warren) == ("1", ABSENT) and member.follows("'stream'")


@member_rule("Properties from a stream")
def dead_letter_from_a_stream(member: Member) -> bool:
    is_acquired = member.is_at("first_acquirer") and member.warren == "False"
    return is_acquired and member.follows("'stream'") and member.was_published("key': 'wait'")


@member_rule("Expiry across protocols")
def timestamp_of_an_mqtt_expiry(member: Member) -> bool:
    return member.is_at("timestamp") and member.warren == ABSENT and member.was_published("MessageExpiryInterval")


@member_rule("Expiry across protocols")
def expiry_is_passed_on(member: Member) -> bool:
    is_added = member.is_at("MessageExpiryInterval|expiration|ttl") and member.rabbitmq in (ABSENT, "0.0")
    return is_added and member.was_published("'key': 'a.b'|'routing_key': 'a.b'") and member.was_published("Expiry|expiration|'ttl'")


@member_rule("Expiry across protocols")
def dead_letter_has_no_ttl(member: Member) -> bool:
    is_removed = member.is_at("MessageExpiryInterval|expiration|ttl") and member.warren in (ABSENT, "0.0")
    return is_removed and member.was_published("key': 'wait'")


@member_rule("Headers across protocols")
def further_header(member: Member) -> bool:
    is_header = member.is_at(r"(UserProperty|annotations|reply)\.(h|i|x-h|x-opt-h|x-correlation-id|x-message-id|x-reply-to-topic)")
    is_death = member.is_at(r"UserProperty\.x-(first|last)-death-\w+|(UserProperty|reply)\.(x-death|x-opt-deaths)")
    is_kept = member.is_at(r"annotations\.x-basic-(headers|cluster-id)")
    return member.steps[-1].method.endswith(".receive") and (is_header or is_death or is_kept) and member.rabbitmq == ABSENT


@member_rule("Headers across protocols")
def property_of_amqp10(member: Member) -> bool:
    """A message that has no other headers lacks the whole table in RabbitMQ."""
    names = {"x-amqp10-subject", "x-amqp10-absolute-expiry-time"}
    is_table = member.is_at("headers|UserProperty") and isinstance(member.warren, dict) and set() < member.warren.keys() <= names
    return (is_table or member.is_at("|".join(names))) and member.rabbitmq == ABSENT


@member_rule("Headers across protocols")
def further_header_from_a_stream(member: Member) -> bool:
    return member.is_delivered_by_a_stream(r"\.(x-opt-deaths|x-reply-to-topic|headers\.[hi]|cluster_id)") and member.rabbitmq == ABSENT


@member_rule("Headers across protocols")
def escaped_line_break(member: Member) -> bool:
    is_text = member.is_at(r"UserProperty\.[\w-]+") and isinstance(member.rabbitmq, str)
    return is_text and member.rabbitmq.replace("\n", r"\u000a") == member.warren


@member_rule("Headers across protocols")
def byte_array_from_a_stream(member: Member) -> bool:
    is_bytes = isinstance(member.warren, tuple) and member.warren[0] == "x"
    return member.is_delivered_by_a_stream(r"\.headers\.[\w-]+") and is_bytes and member.rabbitmq == ("S", member.warren[1])


@member_rule("Headers across protocols")
def binary_id(member: Member) -> bool:
    return member.is_at("x-correlation-id|x-message-id") and isinstance(member.warren, tuple) and member.rabbitmq == ("x", member.warren[1])
