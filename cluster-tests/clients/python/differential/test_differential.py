"""The differential tester's own parts, which need no broker."""

import unittest
from pathlib import Path

from differential import allowed, codec, members
from differential.difference import Difference
from differential.generator import Generator
from differential.programs import program
from differential.shrink import shrink
from differential.step import Reply, Step

PAGE = Path(__file__).resolve().parents[4] / "docs/reference/compatibility.md"


class Differential(unittest.TestCase):
    def test_every_allowed_difference_has_its_reason_in_the_manual(self):
        rows = [line.strip("| ").split(" | ") for line in PAGE.read_text().splitlines() if line.startswith("| ")]
        explained = {row[0] for row in rows if len(row) == 3 and all(row)}
        topics = {topic for topic, _ in allowed.MASKS + allowed.RULES + allowed.SETTINGS + members.MEMBER_RULES}
        self.assertEqual(topics - explained, set())

    def test_a_lost_message_and_a_refused_declare_are_not_allowed(self):
        declare = Step("queue.declare", {"queue": "q0", "arguments": {"x-queue-type": ("S", "quorum")}})
        publish = Step("basic.publish", {"key": "q0", "properties": {}, "body": "m"})
        refusal = Reply(406, "channel", "inequivalent arg 'x-consumer-timeout'")
        self.assertIsNone(allowed.explain(Difference([declare, publish], "depth q0", 1, 0)))
        self.assertIsNone(allowed.explain(Difference([declare], "reply", Reply(200, {}), refusal)))
        self.assertIsNone(allowed.explain(Difference([declare], "reply", refusal, Reply(200, {}))))

    def test_a_conversion_may_add_a_header_but_not_lose_or_change_one(self):
        steps = [Step("basic.publish", {"key": "a.b"}), Step("stomp.receive", {})]
        for rabbitmq, warren, is_allowed in [({}, {"h": "7"}, True), ({"h": "7"}, {}, False), ({"h": "7"}, {"h": "8"}, False)]:
            difference = Difference(steps, "reply", Reply(200, rabbitmq), Reply(200, warren))
            self.assertEqual(bool(members.explain_members(difference) or allowed.explain(difference)), is_allowed)

    def test_only_requeued_messages_may_change_places(self):
        steps = [Step("queue.declare", {"arguments": {"x-queue-type": ("S", "quorum")}}), Step("basic.consume", {})]
        for redelivered in (True, False):
            rabbitmq, warren = ([{"body": body, "redelivered": redelivered} for body in order] for order in ("ab", "ba"))
            difference = Difference(steps, "consumer c", rabbitmq, warren, same_messages=True)
            self.assertEqual(bool(allowed.explain(difference)), redelivered)

    def test_a_delivery_count_may_differ_only_by_one_and_after_a_connection_ended(self):
        declare = Step("queue.declare", {"queue": "q0", "arguments": {"x-queue-type": ("S", "quorum")}})
        steps = [declare, Step("basic.get", {"queue": "q0"}, 2), Step("basic.consume", {"queue": "q0"}, 1)]
        for count, ended, is_allowed in [(2, True, True), (3, True, False), (2, False, False)]:
            rabbitmq, warren = ([{"x-delivery-count": ("l", n)}] for n in (1, count))
            self.assertEqual(bool(allowed.explain(Difference(steps, "consumer c", rabbitmq, warren, ended))), is_allowed)

    def test_a_seed_decides_its_program_whose_methods_survive_encoding(self):
        for seed in range(50):
            steps = program(seed)
            self.assertEqual(steps, program(seed))
            self.assertNotEqual(steps, program(seed + 5))
            for step in (step for step in steps if step.method in codec.METHODS):
                name, values = codec.decode_method(codec.encode_method(step.method, step.values))
                self.assertEqual((name, values.get("arguments", {})), (step.method, step.values.get("arguments", {})))

    def test_a_difference_shrinks_to_its_cause(self):
        cause, last = Step("queue.declare", {"durable": True, "arguments": {"bad": 1, "good": 2}}), Step("basic.get", {})

        def run(steps):
            differs = any("bad" in step.values.get("arguments", {}) for step in steps)
            return Difference(steps, "reply", 1, 2) if differs else None

        shrunk = shrink(run([*Generator(1).program(), cause, *Generator(2).program(), last]), run)
        self.assertEqual(shrunk.steps, [Step("queue.declare", {"arguments": {"bad": 1}}), last])
