"""Pausing and resuming."""

from amqp10.raw import Raw
from gates.clients import is_withheld, take
from mqtt.case import Case, equal

from queue_actions.tools import KINDS, api, await_log, ctl, fill


def test_consumers_stay_and_get_nothing_until_the_queue_resumes(case: Case) -> None:
    for kind in KINDS:
        address = case.queue(kind, 1, queue_type=kind)
        held = take(case, kind, auto_ack=False)[0].delivery_tag
        deliveries = case.pika(1).consume(kind, inactivity_timeout=0.05)
        next(deliveries)
        api(case, "PUT", f"{kind}/pause", 204)
        ctl(case, "pause", kind)
        case.channel.basic_nack(held)
        fill(case, kind, [1, 2])
        assert is_withheld(case, kind)
        raw = Raw(case.port())
        case.callback(raw.socket.close)
        raw.login(case.vhost)
        raw.begin(100, 0)
        raw.flow(handle=raw.receiver(address), credit=5, drain=True)
        equal((raw.expect("flow").credit, raw.seen("transfer")), (0, []))
        queue = api(case, "GET", kind)
        equal((queue["paused"], queue["paused_by"], case.depth(kind), case.queues("paused")[kind]), (True, "guest", 3, True))
        ctl(case, "resume", kind)
        equal(case.depth(kind), 0)
        received = (body for _, _, body in deliveries if body)
        equal([next(received) for _ in range(3)], [b"0", b"1", b"2"])
        await_log(case, "queue paused", f"queue={kind}", "actor=user:guest")


def test_a_pause_ends_with_its_queue_and_streams_have_none(case: Case) -> None:
    case.queue()
    ctl(case, "pause", "q")
    case.channel.queue_delete("q")
    case.queue(messages=1)
    assert not is_withheld(case)
    case.queue("log", queue_type="stream")
    ctl(case, "pause", "log", fails="only classic and quorum")
