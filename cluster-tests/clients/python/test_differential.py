"""The differential tester's own parts, which need no broker."""

import unittest
from pathlib import Path

from differential import allowed, codec
from differential.client import Reply, Step
from differential.difference import Difference
from differential.generator import Generator
from differential.shrink import shrink

PAGE = Path(__file__).resolve().parents[3] / "docs/compatibility.md"


class Differential(unittest.TestCase):
    def test_every_allowed_difference_has_its_reason_in_the_manual(self):
        rows = [line.strip("| ").split(" | ") for line in PAGE.read_text().splitlines() if line.startswith("| ")]
        explained = {row[0] for row in rows if len(row) == 3 and all(row)}
        topics = {topic for topic, _ in allowed.MASKS + allowed.RULES + allowed.SETTINGS}
        self.assertEqual(topics - explained, set())

    def test_a_lost_message_and_a_refused_declare_are_not_allowed(self):
        declare = Step("queue.declare", {"queue": "q0", "arguments": {"x-queue-type": ("S", "quorum")}})
        publish = Step("basic.publish", {"key": "q0", "properties": {}, "body": "m"})
        refusal = Reply(406, "channel", "inequivalent arg 'x-consumer-timeout'")
        self.assertIsNone(allowed.explain(Difference([declare, publish], "depth q0", 1, 0)))
        self.assertIsNone(allowed.explain(Difference([declare], "reply", Reply(200, {}), refusal)))
        self.assertIsNone(allowed.explain(Difference([declare], "reply", refusal, Reply(200, {}))))

    def test_a_delivery_count_may_differ_only_by_one_and_after_a_connection_ended(self):
        declare = Step("queue.declare", {"queue": "q0", "arguments": {"x-queue-type": ("S", "quorum")}})
        steps = [declare, Step("basic.get", {"queue": "q0"}, 2), Step("basic.consume", {"queue": "q0"}, 1)]
        for count, ended, is_allowed in [(2, True, True), (3, True, False), (2, False, False)]:
            rabbitmq, warren = ([{"x-delivery-count": ("l", n)}] for n in (1, count))
            self.assertEqual(bool(allowed.explain(Difference(steps, "consumer c", rabbitmq, warren, ended))), is_allowed)

    def test_a_seed_decides_its_program_whose_methods_survive_encoding(self):
        for seed in range(50):
            steps = Generator(seed).program()
            self.assertEqual(steps, Generator(seed).program())
            self.assertNotEqual(steps, Generator(seed + 1).program())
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
