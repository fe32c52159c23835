"""An rsyslog on loopback, which writes what it has parsed as JSON Lines."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from harness.wait import until
from scenario import HOST

# Where setup.sh unpacks it, beside this Python environment. Other systems than Debian bring their own.
UNPACKED = Path(sys.prefix).parent / "rsyslog"
PROPERTIES = ["protocol-version", "syslogfacility-text", "syslogseverity-text", "hostname", "app-name", "procid", "msg"]


def issue_certificates(directory):
    """`ca`, and from it `leaf`, which both ends use."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    leaf = "-CA ca.pem -CAkey ca.key -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:false"
    for name, more in [("ca", ""), ("leaf", leaf)]:
        command = f"{new} -subj /CN={name} -keyout {name}.key -out {name}.pem {more}"
        subprocess.run(command.split(), cwd=directory, capture_output=True, check=True)


class Rsyslog:
    def __init__(self, directory, port, transport):
        self.directory = directory
        self.received = directory / "received"
        self.received.touch()

        module = "imudp" if transport == "udp" else "imtcp"
        lines = [f'module(load="{module}")']
        if transport == "tls":
            files = {"CA": "ca.pem", "Cert": "leaf.pem", "Key": "leaf.key"}
            lines = [f'global(defaultNetstreamDriver{kind}File="{directory / name}")' for kind, name in files.items()]
            lines.append('module(load="imtcp" streamDriver.name="ossl" streamDriver.mode="1" streamDriver.authMode="x509/certvalid")')
        fields = " ".join(f'property(name="{name}" outname="{name}" format="jsonf")' for name in PROPERTIES)
        lines += [
            'global(net.enableDNS="off" processInternalMessages="on")',
            f'input(type="{module}" address="{HOST}" port="{port}")',
            f'template(name="parsed" type="list" option.jsonf="on") {{ {fields} }}',
            f'action(type="omfile" file="{self.received}" template="parsed")',
        ]
        (directory / "rsyslog.conf").write_text("\n".join(lines) + "\n")

    def __enter__(self):
        program = shutil.which("rsyslogd", path=f"{UNPACKED}/usr/sbin:{os.environ['PATH']}:/usr/sbin")
        assert program, "`make setup` installs rsyslog"
        modules = [f"-M{path}" for path in UNPACKED.glob("usr/lib/*-linux-*/rsyslog")]
        self.process = subprocess.Popen([program, "-n", "-iNONE", "-f", self.directory / "rsyslog.conf", *modules])
        try:
            self.await_message(f'x-pid="{self.process.pid}"')
        except AssertionError:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def messages(self, text):
        parsed = map(json.loads, self.received.read_bytes().split(b"\n")[:-1])
        return [message for message in parsed if text in message["msg"]]

    def await_message(self, text):
        until(lambda: self.messages(text))
        return self.messages(text)[0]
