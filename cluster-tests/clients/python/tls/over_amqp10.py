"""Logs in to AMQP 1.0 by certificate, and moves a large message over TLS."""

from pathlib import Path

from proton import Message, SSLDomain
from proton.utils import BlockingConnection
from scenario import run

from tls.handshakes import arguments


def body(scenario):
    pki, domain = Path(scenario.options.pki), SSLDomain(SSLDomain.MODE_CLIENT)
    domain.set_trusted_ca_db(str(pki / "ca.pem"))
    domain.set_credentials(str(pki / "client.pem"), str(pki / "client.key"), None)
    url = f"amqps://127.0.0.1:{scenario.ports[0]}"
    connection = BlockingConnection(url, timeout=30, ssl_domain=domain, sni="localhost", allowed_mechs="EXTERNAL")
    receiver, text = connection.create_receiver(None, dynamic=True), "x" * 3_000_000
    connection.create_sender(receiver.remote_source.address).send(Message(text, user_id=b"client"))
    scenario.check("the certificate's user publishes and receives", receiver.receive().body == text)


if __name__ == "__main__":
    run("amqp10_tls", body, arguments)
