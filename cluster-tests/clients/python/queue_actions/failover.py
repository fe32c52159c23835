"""Steps in the default virtual host. Node 0 leads all queues and runs the jobs, and is killed after the first."""

from gates.clients import is_withheld, quorum
from mqtt.case import Case, equal

from queue_actions.tools import KINDS, PROTECTED, api, await_progress, ctl, drain, fill


def test_before(case: Case) -> None:
    case.vhost = "/"
    for kind in KINDS:
        case.queue(kind, queue_type=kind)
        quorum(case, f"from-{kind}")
        fill(case, kind, range(3000))
        ctl(case, "pause", kind)
        ctl(case, "delete_messages", kind, "--header", "third=0")
        ctl(case, "move_messages", kind, "--to", f"from-{kind}", "--header", "third=1", "--rate", "10", "--no-wait")
        await_progress(case, kind)
    ctl(case, "force_checkpoint")
    ctl(case, "set_policy", "keep", "^classic", PROTECTED)


def test_without_the_leader(case: Case) -> None:
    case.vhost = "/"
    assert is_withheld(case, "quorum")
    ctl(case, "move_messages", "quorum", "--to", "from-quorum", "--header", "third=1")


def test_the_node_with_the_only_copy_of_a_protected_queue_is_not_forgotten(case: Case) -> None:
    case.vhost = "/"
    ctl(case, "forget_cluster_node", api(case, "GET", "classic")["node"], fails="policy 'keep' protects")


def test_after_the_restart(case: Case) -> None:
    case.vhost = "/"
    ctl(case, "move_messages", "classic", "--to", "from-classic", "--header", "third=1")
    for kind in KINDS:
        assert is_withheld(case, kind)
        api(case, "DELETE", f"{kind}/pause", 204)
        equal(drain(case, kind), list(range(2, 3000, 3)))
        moved = drain(case, f"from-{kind}")
        equal(list(dict.fromkeys(moved)), list(range(1, 3000, 3)))
        assert len(moved) <= 1001, "only the batch that was under way may repeat"
