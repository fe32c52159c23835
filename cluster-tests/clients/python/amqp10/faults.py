"""Alarms and the loss of nodes. The tests run in this order; the last two each kill a node."""

import os
import signal
import time

from proton import Message
from proton.handlers import MessagingHandler
from proton.reactor import Container

from amqp10.case import becomes, equal
from amqp10.raw import Pair


def test_an_alarm_stops_only_publishing(case):
    address, raw, flooder = case.queue(messages=3), case.raw(), case.raw()
    link, flood = raw.sender(address), flooder.sender(address)
    case.ctl("set_vm_memory_high_watermark", "0", node=2)
    try:
        equal([client.expect("flow").window for client in [raw, flooder]], [0, 0])
        equal(raw.bodies(raw.receiver(address, 1), 1), [0])
        manage = Pair(case.raw())
        equal((manage.raw.begun.window, manage.raw.expect("flow").window), (0, 400))
        equal((manage("DELETE", "/queues/q/messages"), manage.body), (200, {"message_count": 2}))
        manage.raw.sender(address)
        equal(manage.raw.expect("flow").window, 0)
        for _ in range(400):
            flooder.transfer(flood, more=True)
        equal(flooder.echo().window, 0)
        flooder.transfer(flood)
        equal(flooder.condition("end"), "session:window-violation")
    finally:
        case.ctl("set_vm_memory_high_watermark", "0.6", node=2)
    equal((raw.expect("flow").window, raw.publish(link).kind), (400, "accepted"))


def test_a_quota_stops_only_publishing(case):
    address, raw = case.queue(messages=1), case.raw()
    link = raw.sender(address)
    case.ctl("set_vhost_limits", "-p", case.vhost, '{"max-bytes": 0}')
    equal(raw.expect("flow").window, 0)
    equal(raw.bodies(raw.receiver(address, 1), 1), [0])
    case.ctl("clear_vhost_limits", "-p", case.vhost)
    equal((raw.expect("flow").window, raw.publish(link).kind), (400, "accepted"))


class Load(MessagingHandler):
    """Publishes through node 1 and consumes through node 2; kills node 0 on the way."""

    COUNT = 6000

    def __init__(self, case):
        super().__init__(prefetch=200)
        self.case, self.sent, self.accepted, self.received = case, 0, 0, []

    def on_start(self, event):
        for node, create in [(1, event.container.create_sender), (2, event.container.create_receiver)]:
            url, vhost = f"127.0.0.1:{self.case.port(node)}", f"vhost:{self.case.vhost}"
            create(event.container.connect(url, virtual_host=vhost, reconnect=False), "/queues/q")

    def on_sendable(self, event):
        while event.sender.credit and self.sent < self.COUNT:
            event.sender.send(Message(self.sent, durable=True))
            self.sent += 1

    def on_accepted(self, event):
        self.accepted += 1
        if self.accepted == self.COUNT // 3:
            os.kill(self.case.nodes[0]["pid"], signal.SIGKILL)
        self.stop_if_done(event)

    def on_message(self, event):
        self.received.append(event.message.body)
        self.stop_if_done(event)

    def stop_if_done(self, event):
        if self.accepted == self.COUNT and self.received[-1:] == [self.COUNT - 1]:
            event.container.stop()


def test_killing_the_leader_under_load_loses_nothing(case):
    # This queue is to be down with its node.
    case.keep_one_copy("^classic$")
    raw, classic = case.raw(), case.queue("classic")
    manage, sender, receiver = Pair(raw), raw.sender(classic), raw.receiver(classic, 1)
    manage("GET", case.queue(queue_type="quorum"))
    equal(manage.body["leader"], case.nodes[0]["name"])
    load = Load(case)
    Container(load).run()
    equal((load.accepted, load.received), (Load.COUNT, list(range(Load.COUNT))))
    equal(raw.condition("detach", handle=receiver), "illegal-state")
    equal(raw.publish(sender).error.info, {"queue": "classic", "reason": "unavailable"})
    # A new link waits for the node, until its queue is deleted.
    waiting = raw.attach(True, classic)
    time.sleep(1.5)
    raw.echo()
    equal(raw.seen("detach"), [])
    case.ctl("delete_queue", "-p", case.vhost, "classic")
    raw.expect("detach", handle=waiting)


def test_a_queue_without_a_majority_stalls_only_its_own_links(case):
    # The classic queue must still serve on the last node. The first node is dead by now.
    case.keep_one_copy(node=1)
    case.channel, raw = case.pika(1), case.raw()
    slow, fast = raw.sender(case.queue("slow", queue_type="quorum")), raw.sender(case.queue())
    manage, receiver = Pair(raw), raw.receiver("/queues/q", 1000)
    equal(raw.publish(slow).kind, "accepted")
    doomed, patient = case.raw(2), case.raw()
    os.kill(case.nodes[2]["pid"], signal.SIGKILL)
    becomes(lambda: doomed.read(1), b"")
    stalled = patient.attach(True, "/queues/slow")
    patient.echo()
    patient.socket.settimeout(90)
    raw.flow(handle=raw.attach(True, "/queues/slow"), credit=10)
    for number in range(169):
        raw.transfer(slow, settled=number % 2 == 0)
    manage.send("PUT", "/queues/new")
    for _ in range(400):
        equal(raw.publish(fast).kind, "accepted")
        raw.message(receiver)
    equal((manage.response(), raw.seen("disposition")), (503, []))
    flow = raw.echo(slow)
    assert flow.count + flow.credit <= 256, flow
    for _ in range(100):
        raw.transfer(slow)
    equal(raw.condition("detach", handle=slow), "link:transfer-limit-exceeded")
    assert "slow" in patient.expect("detach", handle=stalled).error.description
