"""The differences that stand. Each names its row in docs/reference/compatibility.md, which gives the reason."""

import itertools
import re
from collections.abc import Callable
from typing import Any
from urllib.parse import unquote_plus

from .configuration import Refusal
from .connection import SETTLEMENTS
from .difference import Difference, mentions, unequal_parts
from .generator import STREAM
from .step import Reply, Step

Mask = Callable[[dict[str, Any]], dict[str, Any]]
Rule = Callable[[Difference], bool]

# Masks rewrite each object in an answer, so that the rest of it is still compared.
MASKS: list[tuple[str, Mask]] = []
# Rules recognise a whole difference.
RULES: list[tuple[str, Rule]] = []


def mask(topic: str) -> Callable[[Mask], Mask]:
    return lambda function: MASKS.append((topic, function)) or function


def rule(topic: str) -> Callable[[Rule], Rule]:
    return lambda function: RULES.append((topic, function)) or function


def explain(difference: Difference) -> str | None:
    return next((topic for topic, applies in RULES if applies(difference)), None)


# Configuration that RabbitMQ takes, as regular expressions for "NAME = VALUE: WARREN'S ERROR".
SETTINGS: list[tuple[str, str]] = [
    ("Restrictions that Warren cannot enforce", r"(exchange_types\.local_random|runtime_parameters\.limits)\..*cannot enforce"),
    ("Certificate revocation", r"[\w.]+\.crl_check = .*needs crlfile"),
    ("Default mirroring that makes no policy", r"default_policies\.operator\.[\w.]+\.ha_params = .*(needs ha-mode|node names with commas)"),
    ("Log levels with an operator", r"log\.file\.level = [=!<]"),
    ("Address in `prometheus.tcp.listener`", r"prometheus\.tcp\.listener = .*:5000"),
]


def explain_refusal(refusal: Refusal) -> str | None:
    return next((topic for topic, pattern in SETTINGS if re.match(pattern, str(refusal))), None)


def without(members: dict[str, Any], *names: str) -> dict[str, Any]:
    return {name: value for name, value in members.items() if name not in names}


def answered(difference: Difference, rabbitmq: str, warren: str) -> bool:
    """Whether the replies, written as "CODE TEXT", start with these regular expressions."""
    replies = ((rabbitmq, difference.rabbitmq), (warren, difference.warren))
    return difference.aspect == "reply" and all(re.match(start, f"{got.code} {got.text}", re.DOTALL) for start, got in replies)


def pipeline(steps: list[Step]) -> list[Step]:
    """The last step, and those that were sent together with it."""
    start = len(steps) - 1
    while start > 0 and steps[start - 1].is_sent_with(steps[start]):
        start -= 1
    return steps[start:]


def differs_only_in(difference: Difference, *members: str) -> bool:
    return all(where.endswith(members) for where, _, _ in unequal_parts("", difference.rabbitmq, difference.warren))


def about_messages(difference: Difference) -> bool:
    last = difference.steps[-1]
    fetches = last.method == "basic.get" or last.values.get("path", "").endswith("/get")
    return difference.aspect != "reply" or (fetches and answered(difference, "200", "200"))


def messages(observed: Any) -> list[dict[str, Any]]:
    """The messages in the reply to a `basic.get`, or among a consumer's events."""
    events = [observed.value] if isinstance(observed, Reply) else observed
    return [event for event in events if isinstance(event, dict) and "body" in event] if isinstance(events, list) else []


def bodies(observed: Any) -> list[str]:
    return sorted(message["body"] for message in messages(observed))


@mask("Delivery counts")
def acquired_count(headers: dict[str, Any]) -> dict[str, Any]:
    return without(headers, "x-acquired-count")


@rule("Delivery counts")
def return_without_failure(difference: Difference) -> bool:
    only_counts = differs_only_in(difference, "x-delivery-count", ".headers", ".properties")
    has_effect = only_counts or mentions(difference.steps, "delivery-limit")
    return about_messages(difference) and has_effect and mentions(difference.steps, "quorum", "ack_requeue_true")


@rule("Conditional delete of a quorum queue")
def conditional_delete(difference: Difference) -> bool:
    return answered(difference, "400 .*flag set are not supported by quorum", "204")


@rule("Internal errors")
def rabbitmq_failed_to_convert(difference: Difference) -> bool:
    closed = difference.aspect.startswith("channel") and difference.rabbitmq == [541]
    return closed or answered(difference, "400 .*(internal-error|Processing error)", "200")


@rule("Requeues when a connection ends")
def requeued_twice(difference: Difference) -> bool:
    """The queue gave the message of one closing channel to a consumer on another."""
    if not differs_only_in(difference, ".x-delivery-count"):
        return False
    pairs = [counts for _, *counts in unequal_parts("", difference.rabbitmq, difference.warren)]
    one_apart = all(isinstance(left, tuple) and isinstance(right, tuple) and abs(left[1] - right[1]) == 1 for left, right in pairs)
    readers = {step.channel for step in difference.steps if step.method in ("basic.get", "basic.consume")}
    return one_apart and difference.connection_ended and len(readers) > 1 and mentions(difference.steps, "quorum", "basic.consume")


@rule("Priorities in quorum queues")
def priorities(difference: Difference) -> bool:
    return about_messages(difference) and mentions(difference.steps, "quorum", "'properties': .*'priority'")


@mask("Message count of a stream")
def stream_count(declared: dict[str, Any]) -> dict[str, Any]:
    return without(declared, "messages", "consumers") if declared.get("queue") == STREAM else declared


@mask("Type among a queue's arguments")
def classic_type(members: dict[str, Any]) -> dict[str, Any]:
    if members.get("x-queue-type") == "classic":
        return without(members, "x-queue-type")
    exported_queue = "arguments" in members and members.get("type") in ("classic", "quorum", "stream") and "vhost" not in members
    return without(members, "type") if exported_queue else members


@mask("Fields in JSON")
def binding_id(binding: dict[str, Any]) -> dict[str, Any]:
    if "properties_key" not in binding:
        return binding
    return binding | {"properties_key": unquote_plus(binding["properties_key"].partition("~")[0])}


@mask("Exact bindings in exports")
def exact_binding(binding: dict[str, Any]) -> dict[str, Any]:
    return without(binding, "warren_arguments", "warren_routing_key")


@mask("Fields in JSON")
def void(members: dict[str, Any]) -> dict[str, Any]:
    return {name: None if value == "undefined" else value for name, value in members.items()}


@mask("Fields in JSON")
def decimal(members: dict[str, Any]) -> dict[str, Any]:
    """RabbitMQ writes the generator's decimal, 15 with a scale of 1, as 1.15."""
    return {name: 1.5 if value == 1.15 else value for name, value in members.items()}


@rule("Arguments without effect")
def not_compared(difference: Difference) -> bool:
    return answered(difference, "40[06] .*inequivalent arg 'x-(queue-mode|queue-version|max-in-memory-)", "20")


@rule("Internal errors")
def rabbitmq_crashed(difference: Difference) -> bool:
    return answered(difference, "(500|541|0) ", "[24]")


@rule("Conditional delete of a stream")
def stream_in_use(difference: Difference) -> bool:
    return answered(difference, "200", f"406 .*queue '{STREAM}' .* (in use|not empty)")


@rule("Conditional delete of a classic queue")
def unacknowledged_count(difference: Difference) -> bool:
    return answered(difference, "20", "40[06] .*not empty") and mentions(difference.steps, "basic.(get|consume)")


@rule("Exclusive consumers")
def exclusive_consumer(difference: Difference) -> bool:
    is_refused = answered(difference, "200", "(403 .*in exclusive use|540 .*exclusive consumers)")
    return is_refused and mentions(difference.steps, "quorum|stream", "'exclusive': True")


@rule("Default exchange as an alternate")
def default_alternate(difference: Difference) -> bool:
    routing = about_messages(difference) or answered(difference, "200", "200") and "/publish'" in str(difference.steps[-1])
    return routing and mentions(difference.steps, r"'alternate-exchange': (\('S', )?''")


@mask("Properties from a stream")
def delivery_mode(properties: dict[str, Any]) -> dict[str, Any]:
    if "x-stream-offset" not in properties.get("headers", {}):
        return properties
    return properties | {"delivery_mode": 2 if properties.get("delivery_mode") == 2 else 1}


@mask("Expiration")
def expiration(properties: dict[str, Any]) -> dict[str, Any]:
    return properties | {"expiration": int(properties["expiration"])} if "expiration" in properties else properties


@rule("Bindings of a missing queue")
def implied_binding(difference: Difference) -> bool:
    is_list = re.fullmatch("queues/.*/bindings", difference.steps[-1].values.get("path", ""))
    return bool(is_list) and difference.warren.value == [] and [row["source"] for row in difference.rabbitmq.value or []] == [""]


@rule("Refused requests")
def other_status(difference: Difference) -> bool:
    return difference.steps[-1].method.isupper() and answered(difference, "40[0145]", "40[014]")


@rule("Refused requests")
def other_fault_first(difference: Difference) -> bool:
    """RabbitMQ names something that is missing or forbidden where Warren names an invalid value, or the other way round."""
    return answered(difference, "40[345]", "406") or answered(difference, "406", "40[345]")


@rule("Refused requests")
def stream_consumer_with_two_faults(difference: Difference) -> bool:
    return answered(difference, "406 .*prefetch count is not set", "540 .*(automatic acknowledgement|exclusive consumers)")


@rule("Lenient HTTP bodies")
def null_member(difference: Difference) -> bool:
    body = difference.steps[-1].values.get("body")
    has_null = isinstance(body, dict) and None in body.values()
    return answered(difference, "400" if has_null else "400 .*(null_not_allowed|key_missing,encoding)", "20")


@rule("Lenient HTTP bodies")
def direct_reply_to(difference: Difference) -> bool:
    return answered(difference, "400 .*fast reply consumer", "200")


@rule("Message count with a fetched message")
def expired_successor(difference: Difference) -> bool:
    counted = differs_only_in(difference, "messages", "message_count")
    return counted and about_messages(difference) and mentions(difference.steps, r"'expiration': '0'|message-ttl': (\('.', )?0")


@rule("Fields in JSON")
def beyond_signed_64_bits(difference: Difference) -> bool:
    return answered(difference, "200", "400 .*is no 64-bit number")


@rule("Arguments of stream consumers")
def stream_consumer_arguments(difference: Difference) -> bool:
    refuses_filter = answered(difference, "200", "406 .*invalid arg 'x-stream-(filter|match-unfiltered)': expected")
    return refuses_filter or answered(difference, "406 .*'x-priority' .*rabbit_stream_queue", "200")


@rule("Names of leader locators")
def old_locator(difference: Difference) -> bool:
    return answered(difference, "400 .*is not a valid queue (leader|master) locator", "20")


@rule("Imported bindings without a queue")
def orphan_binding(difference: Difference) -> bool:
    return difference.steps[-1].method == "reimport" and answered(difference, "400 .*resources_missing", "204")


@rule("Line break in a queue's path")
def line_break(difference: Difference) -> bool:
    return answered(difference, "20", "400 .*has a line break")


@rule("Unknown default queue type")
def default_queue_type(difference: Difference) -> bool:
    return answered(difference, "20", "400 .*(unsupported default queue type|default_queue_type must be)")


@rule("Password hash of no algorithm")
def impossible_hash(difference: Difference) -> bool:
    """The shortest hash, MD5 with its salt, has 28 characters."""
    return answered(difference, "20", "400 .*invalid password hash") and 0 < len(difference.steps[-1].values["body"]["password_hash"]) < 28


@rule("Unset default queue type")
def unset_queue_type(difference: Difference) -> bool:
    return differs_only_in(difference, "default_queue_type") and difference.warren.value["default_queue_type"] is None


@rule("Lenient HTTP bodies")
def null_parameter(difference: Difference) -> bool:
    return answered(difference, "20", "400 .*key_missing,value") and difference.steps[-1].values["body"] == {"value": None}


@rule("Dead letters")
def overtaken_copy(difference: Difference) -> bool:
    """The dead letters that a publish causes in one queue race its copy to another."""
    parts = [where for where, _, _ in unequal_parts("", difference.rabbitmq, difference.warren)]
    swapped = any(where.endswith((".x-death", ".headers")) for where in parts) and "x-death" in str(difference)
    dies_at_once = r"'expiration': '0'|message-ttl': (\('.', )?0|max-length"
    return swapped and mentions(difference.steps, dies_at_once, "CC'|queue.bind")


@rule("Dead letters without a target")
def kept_dead_letter(difference: Difference) -> bool:
    """Warren passes on a dead letter that RabbitMQ has dropped, once it has a route or its target has room."""
    depths = (difference.rabbitmq, difference.warren)
    is_deeper = difference.aspect.startswith("depth") and all(isinstance(depth, int) for depth in depths) and depths[1] > depths[0]
    has_more_deaths = str(difference.warren).count("x-death") > str(difference.rabbitmq).count("x-death")
    return (is_deeper or has_more_deaths) and mentions(difference.steps, "dead-letter-exchange")


@rule("Dead-letter strategy of a classic queue")
def classic_strategy(difference: Difference) -> bool:
    refusal = "40[06] .*x-dead-letter-strategy"
    is_for_classic = "quorum" not in str(difference.steps[-1])
    return is_for_classic and (answered(difference, refusal, "") or answered(difference, "20", refusal))


@rule("Global prefetch")
def global_prefetch(difference: Difference) -> bool:
    return about_messages(difference) and mentions(difference.steps, "'global': True", "basic.consume")


@rule("Offset beyond the end of a stream")
def future_offset(difference: Difference) -> bool:
    starts_earlier = difference.aspect == f"consumer {STREAM}" and len(difference.warren or []) > len(difference.rabbitmq or [])
    return starts_earlier and mentions(difference.steps, r"'x-stream-offset': \('[bBsuIil]', [1-9]")


@rule("Bytes that are not UTF-8")
def replaced_bytes(difference: Difference) -> bool:
    return "\\udc" in ascii(difference.rabbitmq) and "\\ufffd" in ascii(difference.warren)


@rule("Updating a virtual host")
def default_type_is_kept(difference: Difference) -> bool:
    updates = [step for step in difference.steps if step.method == "PUT" and step.values["path"].startswith("vhosts/")]
    types = [step.values["body"].get("default_queue_type") or None for step in updates]
    is_kept = "quorum" in types and types[-1] is None
    return is_kept and "quorum" in str(difference.warren)


@rule("Pipelined methods")
def overtaken_publish(difference: Difference) -> bool:
    """In RabbitMQ a settlement can pass a publish to any queue, and other methods one to a quorum queue."""
    sent = pipeline(difference.steps)
    start = next((index for index, step in enumerate(sent) if step.method == "basic.publish" or "copy_to" in step.values), len(sent))
    later = {step.method for step in sent[start:]} - {"basic.publish"}
    can_pass = bool(later & set(SETTLEMENTS)) or bool(later) and mentions(difference.steps, "quorum")
    return can_pass and (about_messages(difference) or differs_only_in(difference, ".messages"))


@rule("Pipelined methods")
def overtaken_settlement(difference: Difference) -> bool:
    """A declare races a requeue in RabbitMQ, and a recover races the delivery that a settlement has made room for."""
    *earlier, last = pipeline(difference.steps)
    if not any(step.method in SETTLEMENTS for step in earlier):
        return False
    if last.method == "queue.declare":
        return differs_only_in(difference, ".messages")
    return last.method == "basic.recover" and difference.aspect.startswith("consumer")


@rule("Pipelined methods")
def confirm_before_a_close(difference: Difference) -> bool:
    return difference.aspect.startswith("confirm") and None in (difference.rabbitmq, difference.warren) and difference.channel_ended


@rule("Transactions")
def settled_after_the_publishes(difference: Difference) -> bool:
    last = difference.steps[-1]
    own = [step for step in difference.steps[:-1] if step.channel == last.channel]
    transaction = list(itertools.takewhile(lambda step: not step.method.startswith("tx."), reversed(own)))
    has_both = mentions(transaction, "basic.publish|copy_to", "|".join(SETTLEMENTS))
    return last.method == "tx.commit" and has_both and about_messages(difference)


@rule("Transactions")
def commit_after_a_delete(difference: Difference) -> bool:
    return difference.steps[-1].method == "tx.commit" and answered(difference, "506 .*not_found", "200")


@rule("A full quorum queue")
def rejected_sooner(difference: Difference) -> bool:
    is_nacked = difference.aspect.startswith("confirm") and (difference.rabbitmq, difference.warren) == (["basic.ack"], ["basic.nack"])
    is_rejected = is_nacked or answered(difference, "200", "406 .*partial tx")
    return is_rejected and mentions(difference.steps, "quorum", "reject-publish", "max-length")


@rule("`reject-publish-dlx` in a quorum queue")
def kept_its_head(difference: Difference) -> bool:
    return about_messages(difference) and mentions(difference.steps, "quorum", "reject-publish-dlx", "max-length")


@rule("Turns of consumers")
def other_consumer(difference: Difference) -> bool:
    if not (difference.aspect.startswith("consumer") and difference.same_messages):
        return False
    return bodies(difference.rabbitmq) != bodies(difference.warren) and mentions(difference.steps, "quorum")


@rule("Turns of consumers")
def turn_after_a_full_window(difference: Difference) -> bool:
    """In a classic queue too, a consumer that was at its prefetch limit can have another place in the line."""
    if not (difference.aspect.startswith("consumer") and difference.same_messages):
        return False
    has_regained_room = mentions(difference.steps, "basic.qos", "|".join(SETTLEMENTS))
    return has_regained_room and bodies(difference.rabbitmq) != bodies(difference.warren) and has_equal(difference)


def has_equal(difference: Difference) -> bool:
    """Whether the consumer that differs shares its queue and its priority with another."""
    consumers = [step.values for step in difference.steps if step.method == "basic.consume"]
    ranks = {each["consumer"]: (each["queue"], each.get("arguments", {}).get("x-priority", ("I", 0))[1]) for each in consumers}
    return ranks.pop(difference.aspect.removeprefix("consumer "), None) in ranks.values()


@rule("Order of requeued messages")
def requeued_together(difference: Difference) -> bool:
    if not about_messages(difference):
        return False
    pairs = zip(messages(difference.rabbitmq), messages(difference.warren), strict=False)
    swapped = [message for left, right in pairs if left["body"] != right["body"] for message in (left, right)]
    were_returned = all(message["redelivered"] or "'rejected'" in str(message) for message in swapped)
    return bool(swapped) and were_returned and (difference.channel_ended or mentions(difference.steps, "quorum|'multiple'"))


@rule("Requeues into a full queue")
def requeued_over_the_limit(difference: Difference) -> bool:
    requeues = mentions(difference.steps[-6:], "'requeue': True|channel.close") and "'redelivered': True" in str(difference.warren)
    has_other_messages = bodies(difference.rabbitmq) != bodies(difference.warren)
    return requeues and has_other_messages and mentions(difference.steps, "max-length")


@rule("Expired messages behind others")
def zero_ttl(difference: Difference) -> bool:
    has_other_messages = difference.aspect.startswith("depth") or bodies(difference.rabbitmq) != bodies(difference.warren)
    has_other_reason = differs_only_in(difference, "x-death", "death-reason", "redelivered") and "expired" in str(difference.warren)
    return (has_other_messages or has_other_reason) and mentions(difference.steps, r"'expiration': '0'|message-ttl': (\('.', )?0")
