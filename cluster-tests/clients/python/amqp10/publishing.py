"""Addresses, incoming transfers and their outcomes."""

from proton import symbol, ubyte

from amqp10.case import Case, all_kinds, becomes, equal
from amqp10.raw import BODY, SETTLED, UNSETTLED, encode, make, properties, section


def test_bad_attaches_refuse_only_their_link(case):
    raw = case.raw()
    good = raw.sender(case.queue())
    bad = ["/queues/a b", "/queues/%zz", "/queues/%ff", "/queues/é", "/queues/", "/queues/a/b", "", "/other/x"]
    for address in [*bad, "/exchanges//k", "/exchanges/amq.default/k", "/exchanges/a/b/c", "/management"]:
        equal([raw.refusal(role, address) for role in [False, True]], ["invalid-field"] * 2)
    case.channel.exchange_declare("inside", internal=True)
    case.channel.queue_declare("private", exclusive=True)
    case.channel.basic_consume("q", lambda *_: None, exclusive=True)
    for receiver, address, fields, condition in [
        (True, None, {}, "invalid-field"),
        (True, "/exchanges/amq.topic/k", {}, "invalid-field"),
        (True, "/queues/none", {}, "not-found"),
        (False, "/queues/none", {}, "not-found"),
        (False, "/exchanges/none", {}, "not-found"),
        (False, "/exchanges/inside", {}, "unauthorized-access"),
        (True, "/queues/private", {}, "resource-locked"),
        (True, "/queues/q", {}, "resource-locked"),
        (False, None, {"target": make("coordinator")}, "not-implemented"),
        (False, None, {"rcv_mode": ubyte(1)}, "not-implemented"),
        (False, None, {"unsettled": {b"tag": None}}, "not-implemented"),
    ]:
        equal(raw.refusal(receiver, address, **fields), condition)
    equal(raw.publish(good).kind, "accepted")


def test_addresses_of_version_1(case):
    raw = case.raw()
    queue, topic = raw.receiver("/queue/a%2Fb", 9), raw.receiver("/topic/#", 9)
    routes = {queue: ["a/b", "/amq/queue/a%2Fb", "/queue"], topic: ["/topic/a%2Fb", "/exchange/amq.topic"]}
    for receiver, addresses in routes.items():
        for address in addresses:
            raw.publish(raw.sender(address), properties(subject="a/b") + BODY)
            equal(raw.message(receiver).annotations["x-routing-key"], "a/b")


def test_a_dynamic_queue_is_named_after_its_link(case: Case) -> None:
    raw, longest = case.raw(), "n" * 146
    for name, part in [("a b", "-raw-a%20b"), (longest, f"-raw-{longest}"), (longest + "n", ".gen"), ("a\n", ".gen")]:
        raw.receiver(None, name=name, source=make("source", dynamic=True))
        assert raw.source.address.startswith(f"/queues/amq.dyn{part}-"), raw.source.address
    case.permit("guest", configure="^amq.dyn-raw-mine-")
    equal(raw.publish(raw.sender(None, name="mine", target=make("target", dynamic=True))).kind, "accepted")
    raw.attach(False, None, name="other", target=make("target", dynamic=True))
    equal(raw.condition("end"), "unauthorized-access")


def test_the_anonymous_terminus(case):
    raw = case.raw()
    link = raw.sender(None)
    for to, outcome in [(case.queue("a"), "accepted"), (case.queue("b"), "accepted"), ("/queues/c", "released")]:
        equal(raw.publish(link, properties(to=to) + BODY).kind, outcome)
    equal([case.depth("a"), case.depth("b")], [1, 1])
    for head, condition in [
        (b"", "amqp:precondition-failed"),
        (properties(to="a"), "amqp:precondition-failed"),
        (properties(to="/exchanges/none"), "amqp:not-found"),
        (section(0x72, {symbol("x-cc"): "b"}) + properties(to="/queues/a"), "amqp:invalid-field"),
    ]:
        equal({raw.publish(link, head + BODY).error.condition for _ in range(75)}, {condition})
        number = raw.transfer(raw.sender(None), head + BODY, settled=True)
        error = raw.expect("detach").error
        equal((error.condition, error.info), (condition, {"delivery-tag": b"%d" % number}))


def test_an_aborted_delivery_is_dropped(case):
    raw = case.raw()
    link = raw.sender(case.queue())
    for fields in [{}, {}, {"aborted": True}, {}]:
        raw.transfer(link, more=True, **fields)
    equal((raw.publish(link, b"").kind, raw.echo(link).count, case.depth()), ("accepted", 2, 1))
    equal(case.channel.basic_get("q")[2], b"body")


def test_bad_transfers_detach_only_their_link(case):
    raw, address, header, value = case.raw(), case.queue(), encode(make("header")), section(0x77, 1)
    malformed = [
        properties() + header + BODY,
        header + header + BODY,
        BODY + section(0x76, []),
        value + value,
        BODY + section(0x78, {}) + BODY,
        header,
        section(0x72, {symbol("reserved"): 1}) + BODY,
        BODY[:-1],
    ]
    for mode, settled, payload, condition in [
        (SETTLED, False, BODY, "invalid-field"),
        (UNSETTLED, True, BODY, "invalid-field"),
        (None, False, properties(user=b"admin") + BODY, "unauthorized-access"),
        *[(None, False, payload, "decode-error") for payload in malformed],
    ]:
        link = raw.sender(address, mode=mode)
        raw.transfer(link, payload, settled=settled)
        raw.transfer(link)
        equal(raw.condition("detach", handle=link), condition)
    equal(case.depth(), 0)


@all_kinds
def test_outcomes_are_ranges_and_all_counters_wrap(case):
    raw = case.raw(first_id=-250)
    link, sent, covered, frames = raw.sender(case.queue(), count=-250), [], [], 0
    for _ in range(5):
        sent += [raw.transfer(link) for _ in range(100)]
        while len(covered) < len(sent):
            frame, frames = raw.expect("disposition"), frames + 1
            equal(frame.state.kind, "accepted")
            covered += sent[sent.index(frame.first) : sent.index(frame.first if frame.last is None else frame.last) + 1]
        assert raw.expect("flow", handle=link).credit >= 170
    raw.flow(handle=link, echo=True)
    equal((covered, raw.expect("flow", count=250).next_in), (sent, 250))
    assert frames < 50, frames


def test_credit_grows_while_the_queue_keeps_up(case):
    raw = case.raw()
    link = raw.sender(case.queue(), mode=SETTLED)
    limit, credits = raw.credit, [raw.credit]
    while raw.next_id < 1500:
        while raw.next_id < limit:
            raw.transfer(link, settled=True)
        flow = raw.expect("flow", handle=link)
        limit = flow.count + flow.credit
        credits.append(flow.credit)
    equal((credits[0], credits[-1], raw.seen("disposition")), (170, 340, []))
    becomes(case.depth, raw.next_id)


@all_kinds
def test_a_full_queue_rejects_with_its_name(case):
    raw = case.raw()
    link = raw.sender(case.queue(max_length=1, overflow="reject-publish"))
    error = [raw.publish(link) for _ in range(4)][-1].error
    equal((error.condition, error.info), ("amqp:resource-limit-exceeded", {"queue": "q", "reason": "maxlen"}))


@all_kinds
def test_deleting_a_node_detaches_its_links(case):
    raw, address = case.raw(), case.queue()
    case.channel.exchange_declare("x")
    links, to_exchange = [raw.sender(address), raw.receiver(address, 1)], raw.sender("/exchanges/x")
    case.channel.exchange_delete("x")
    case.channel.queue_delete("q")
    equal([raw.condition("detach", handle=link) for link in links], ["resource-deleted"] * 2)
    equal((raw.publish(to_exchange).kind, raw.condition("detach")), ("released", "not-found"))


def test_missing_permissions_end_the_session(case):
    address, (writer, reader, late_writer, late_reader) = case.queue(), [case.raw() for _ in range(4)]
    link = writer.sender(address)
    equal(writer.publish(link).kind, "accepted")
    reader.receiver(address)
    case.permit("guest", write="^$", read="^$")
    writer.transfer(link)
    late_writer.attach(False, address)
    late_reader.attach(True, address)
    equal({raw.condition("end") for raw in [writer, reader, late_writer, late_reader]}, {"unauthorized-access"})
    equal(case.depth(), 1)
