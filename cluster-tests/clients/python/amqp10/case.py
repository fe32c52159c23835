"""One test's virtual host, with its clients and the command line."""

import contextlib
import functools
import json

import pytest
from harness import wait
from harness.ctl import run_ctl
from proton.utils import BlockingConnection

from amqp10.raw import TIMEOUT, Raw

# Runs a test with classic queues and with quorum queues.
both_types = pytest.mark.parametrize("kind", ["classic", "quorum"])
# Runs a test on three nodes with classic queues that have their default replicas, and with those that have one copy.
both_hosts = pytest.mark.parametrize("kind", ["classic", "local"])
# Runs a test on three nodes with classic queues on both hosts, and with quorum queues.
all_kinds = pytest.mark.parametrize("kind", ["classic", "local", "quorum"])

equal = wait.equal
becomes = functools.partial(wait.becomes, seconds=TIMEOUT)


class Case(contextlib.ExitStack):
    """Queues are declared on node 0 and clients connect to node 1, so that requests cross the network."""

    def __init__(self, scenario, name, kind):
        super().__init__()
        self.scenario, self.kind, self.vhost = scenario, kind, scenario.name_of(name)
        self.nodes = json.loads(scenario.options.nodes)
        self.ctl("add_vhost", self.vhost)
        self.permit("guest")
        self.has_one_copy = kind == "local"
        if self.has_one_copy:
            self.kind = "classic"
            self.keep_one_copy()

    def keep_one_copy(self, pattern=".*", node=0):
        """Keeps classic queues in the local store. An operator policy does so beside the policies of the test."""
        self.ctl("set_operator_policy", "-p", self.vhost, f"one copy of {pattern}", pattern, '{"ha-mode": "exactly", "ha-params": 1}', node=node)

    def ctl(self, *arguments, node=1):
        return run_ctl(self.nodes[node % len(self.nodes)]["ctl"], *arguments).stdout

    def metric(self, name):
        return next(int(line.split()[1]) for line in self.ctl("metrics").splitlines() if line.startswith(name))

    def permit(self, user, configure=".*", write=".*", read=".*"):
        self.ctl("set_permissions", "-p", self.vhost, user, configure, write, read)

    def port(self, node=1):
        return self.scenario.ports[node % len(self.nodes)]

    def pika(self, node=0):
        connection = self.scenario.connect(node, virtual_host=self.vhost, heartbeat=0)
        self.callback(self.scenario.close)
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    @functools.cached_property
    def channel(self):
        return self.pika()

    def queue(self, name="q", messages=0, **arguments):
        """Declares a queue with the bodies b"0", b"1", ... and returns its address."""
        arguments = {"queue_type": self.kind, **arguments}
        arguments = {f"x-{key.replace('_', '-')}": value for key, value in arguments.items()}
        self.channel.queue_declare(name, durable=True, arguments=arguments)
        for number in range(messages):
            self.channel.basic_publish("", name, str(number))
        return f"/queues/{name}"

    def depth(self, name="q"):
        return self.channel.queue_declare(name, passive=True).method.message_count

    def socket(self, node=1):
        raw = Raw(self.port(node))
        self.callback(raw.socket.close)
        return raw

    def raw(self, node=1, window=100_000, first_id=0, **fields):
        """A frame-level client with a session on channel 0."""
        raw = self.socket(node)
        raw.login(self.vhost, **fields)
        raw.begun = raw.begin(window, first_id)
        return raw

    def proton(self, **options):
        url = f"amqp://127.0.0.1:{self.port()}"
        connection = BlockingConnection(url, timeout=TIMEOUT, virtual_host=f"vhost:{self.vhost}", **options)
        self.callback(connection.close)
        return connection
