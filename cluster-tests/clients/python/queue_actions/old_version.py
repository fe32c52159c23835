"""A node without the feature flag `warren_0.3.0`."""

from mqtt.case import Case

from queue_actions.tools import PROTECTED, ctl


def test_each_action_names_the_flag(case: Case) -> None:
    case.queue()
    for words in [("pause", "q"), ("redrive", "q"), ("set_policy", "keep", "q", PROTECTED)]:
        ctl(case, *words, fails="warren_0.3.0")
    ctl(case, "set_arguments", "q", '{"x-max-length": 1}', fails="warren_0.8.0")
