"""A node without the feature flag `khepri_db`."""

from mqtt.case import Case

from queue_actions.tools import ctl


def test_a_change_of_arguments_names_the_flag(case: Case) -> None:
    case.queue()
    ctl(case, "set_arguments", "q", '{"x-max-length": 1}', fails="khepri_db")
