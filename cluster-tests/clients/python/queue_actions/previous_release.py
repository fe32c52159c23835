"""A cluster without `warren_0.10.0`, whose other nodes could be of a release that ignores an id."""

from mqtt.case import Case, equal

from queue_actions.tools import api, ctl, export, fill

FLAG = "warren_0.10.0"


def test_an_id_is_refused_until_the_flag_is_enabled(case: Case) -> None:
    case.queue()
    fill(case, "q", range(3))
    for option in ["--message-id", "--correlation-id"]:
        ctl(case, "delete_messages", "q", option, "absent", fails=FLAG)
        export(case, "q", option, "absent", status=65, says=FLAG)
    assert FLAG in api(case, "POST", "q/jobs", 400, action="delete", message_id="absent")["reason"]
    assert FLAG in api(case, "GET", "q/export?header=odd=true", 400)["reason"]
    equal(ctl(case, "delete_messages", "q", "--header", "odd=true"), "Deleted 1 of 3 messages")
    equal(len(export(case, "q")), 2)

    ctl(case, "enable_feature_flag", FLAG)
    equal(ctl(case, "delete_messages", "q", "--message-id", "absent"), "Deleted 0 of 2 messages")
