"""A node with its command line and its HTTP API."""

import base64
import json
import re
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlencode

import pika
from drill.nodes import Node
from scenario import HOST, eventually

TIMEOUT = 60
# Would be a second line, a syslog frame and a command to the terminal, if it were not escaped.
AWKWARD = 'a"\n9 <11>forged\x1b[2J\u2028\x85é'


def wait(condition):
    assert eventually(condition, TIMEOUT, every=0.1)


class Broker(Node):
    def __init__(self, options, directory, index):
        super().__init__(directory, options.port, index)
        self.server = [str(options.warren), "server", "--config", str(self.home / "node.conf"), "--node", self.name]
        self.environment |= {"WARREN_DATA_DIR": str(self.data), "WARREN_ERLANG_COOKIE": "the secret of a test"}

    def configure(self, *lines):
        super().configure(f"peer.ip = {HOST}", f"peer.port = {self.peer}", "auth_failure_delay = 0", *lines)

    def boot(self, *lines):
        if lines:
            self.configure(*lines)
        self.start()
        self.await_listeners()

    def console(self):
        return (self.home / "console").read_text()

    def ctl(self, *words, check=True, tool="ctl"):
        command = [self.server[0], tool, "-q", "-n", self.name, *words]
        environment = self.environment | {"WARREN_CONFIG_FILE": str(self.home / "node.conf")}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        assert done.returncode == 0 or not check, done.stderr
        return done

    def api(self, method, resource, body=None, login="guest:guest", status=None, source=HOST, **query):
        headers = {"authorization": f"Basic {base64.b64encode(login.encode()).decode()}", "content-type": "application/json"}
        with closing(HTTPConnection(HOST, self.http, timeout=TIMEOUT, source_address=(source, 0))) as connection:
            connection.request(method, f"/api/{resource}?{urlencode(query)}", None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read()
        assert response.status == status if status else response.status < 300, text
        return json.loads(text or "null")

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
