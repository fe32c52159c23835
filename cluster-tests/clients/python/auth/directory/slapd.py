"""OpenLDAP's server on loopback, with a small company in it."""

import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.wait import eventually
from scenario import HOST, Scenario

from auth.server import PASSWORD

SLAPD = shutil.which("slapd", path=os.environ["PATH"] + ":/usr/sbin") or "slapd"
# `bind_anon_dn` makes a bind with an empty password succeed, as it does in Active Directory.
CONFIGURATION = """
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
moduleload back_mdb
allow bind_anon_dn
{settings}
database mdb
dbnosync
suffix o=shop
directory {folder}
access to attrs=userPassword by * auth
access to dn.exact=cn=auditors,ou=groups,o=shop by dn.exact=cn=broker,o=shop read
access to dn.exact=cn=private,ou=groups,o=shop attrs=member by * none
access to * by * read
"""


def person(name: str) -> str:
    return f"cn={name},ou=people,o=shop"


def group(name: str) -> str:
    return f"cn={name},ou=groups,o=shop"


UNITS = ["people", "groups", "vhosts", "guests,ou=people", "teams,ou=groups", "/,ou=vhosts"]
ACCOUNTS = {
    "cn=broker,o=shop": ["userPassword: s3cret-of-broker"],
    person("alice"): ["mail: alice@shop", "description: ^red-", "description: ^blue-", "title: chief", "title: cook"],
    person("bob"): ["mail: bob@shop", "mail: shared@shop"],
    person("carol"): ["mail: c(a)*rol@shop", "mail: shared@shop"],
    person("client"): [],
    person("j.r"): [],
    person("jürgen"): [],
    person(r"Doe\, Jo"): [],
    person("eve,ou=guests"): [],
}
GROUPS = {
    "admins": [person("alice")],
    "auditors": [person("bob")],
    "banned": [person("carol")],
    "private": [person("bob")],
    "staff": [person("alice"), person("client"), group("it")],
    "it": [group("night,ou=teams"), group("staff")],
    "night,ou=teams": [person("bob")],
}


def ldif(locked: str) -> str:
    """The server adds the attribute that names each entry."""
    entries = [["dn: o=shop", "objectClass: organization"]]
    entries += [[f"dn: ou={unit},o=shop", "objectClass: organizationalUnit"] for unit in UNITS]
    for dn, attributes in ACCOUNTS.items():
        own = [] if dn == locked else [f"userPassword: {PASSWORD}", *attributes]
        entries.append([f"dn: {dn}", "objectClass: inetOrgPerson", "sn: x", *own])
    for name, members in GROUPS.items():
        links = [f"owner: {person('bob')}", *(f"member: {member}" for member in members)]
        entries.append([f"dn: {group(name)}", "objectClass: groupOfNames", *links])
    return "".join("\n".join(entry) + "\n\n" for entry in entries)


def tls(s: Scenario, certificate: str = "server") -> str:
    """Settings that demand TLS and a client certificate."""
    own = f"{s.options.pki}/{certificate}"
    files = f"TLSCACertificateFile {s.options.pki}/ca.pem\nTLSCertificateFile {own}.pem\n"
    return f"{files}TLSCertificateKeyFile {own}.key\nTLSVerifyClient demand\nsecurity tls=1"


def listens(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


@contextmanager
def slapd(
    s: Scenario, settings: str = "", *, scheme: str = "ldap", host: str = HOST, locked: str = ""
) -> Iterator[subprocess.Popen]:
    """Runs a server, in which the account `locked` has no password."""
    with tempfile.TemporaryDirectory() as folder:
        file, port = Path(folder, "slapd.conf"), s.options.listen
        file.write_text(CONFIGURATION.format(settings=settings, folder=folder))
        subprocess.run([SLAPD, "-T", "add", "-q", "-f", file], input=ldif(locked).encode(), check=True)
        command = [SLAPD, "-d", "0", "-f", file, "-h", f"{scheme}://{host}:{port}"]
        with subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command]) as server:
            try:
                if not eventually(lambda: listens(host, port), 60):
                    raise TimeoutError("slapd does not listen")
                yield server
            finally:
                server.kill()
