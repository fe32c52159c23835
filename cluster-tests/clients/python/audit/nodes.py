"""A node with its command line and its HTTP API."""

import re
from urllib.parse import urlencode

import pika
from harness import HOST
from harness.ctl import run_ctl
from harness.nodes import Node, consecutive_ports
from harness.wait import TIMEOUT

# Would be a second line, a syslog frame and a command to the terminal, if it were not escaped.
AWKWARD = 'a"\n9 <11>forged\x1b[2J\u2028\x85é'


class Broker(Node):
    def __init__(self, options, directory, index):
        name = f"audit{index}@localhost"
        super().__init__(options.warren, name, directory / name, **consecutive_ports(options.port, index))
        self.set_plugins("management")

    def configure(self, *lines):
        super().configure("auth_failure_delay = 0", *lines)

    def boot(self, *lines):
        if lines:
            self.configure(*lines)
        self.start()
        self.await_listeners()

    def ctl(self, *words, status=0, tool="ctl"):
        environment = self.environment | {"WARREN_CONFIG_FILE": str(self.config)}
        return run_ctl(self.command(tool), *words, status=status, environment=environment, timeout=TIMEOUT)

    def api(self, method, resource, body=None, login="guest:guest", status=None, source=HOST, **query):
        return super().api(method, f"{resource}?{urlencode(query)}", body, login=login, status=status, source=source)

    def history(self, **query):
        return self.api("GET", "history", **query)["items"]

    def refuse(self, user, source=HOST):
        """Causes a warning and an entry of the history with this text."""
        self.api("GET", "whoami", login=f"{user}:hunter2", status=401, source=source)

    def connect(self, user="guest", password="guest", vhost="/"):
        return pika.BlockingConnection(pika.ConnectionParameters(HOST, self.amqp, vhost, pika.PlainCredentials(user, password)))

    def dropped_lines(self):
        found = re.findall(r'warren_log_lines_dropped_total\{output="(\w+)"\} (\d+)', self.ctl("metrics").stdout)
        return {output: int(count) for output, count in found}
