"""Logs in by certificate, and stays until an operator closes the connection."""

import pika
from scenario import run

from tls.handshakes import arguments, refusal, tls_options


def body(scenario):
    external = pika.credentials.ExternalCredentials()
    why = refusal(scenario, credentials=external, ssl_options=tls_options(scenario, "server"))
    scenario.check("a valid certificate that names no user is refused", "ACCESS_REFUSED" in why, why)
    try:
        scenario.connect(credentials=external, ssl_options=tls_options(scenario, "client")).sleep(3600)
    except pika.exceptions.ConnectionClosedByBroker as closed:
        scenario.equal("the operator closed the connection", closed.reply_code, 320)


if __name__ == "__main__":
    run("tls_external", body, arguments)
