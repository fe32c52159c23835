"""Messages pass over TLS 1.2 and 1.3; a wrong, expired or missing certificate is refused."""

import ssl

import pika
from scenario import QUORUM, get_within, run


def tls_options(scenario, name, version=ssl.TLSVersion.TLSv1_3):
    """Options that trust the test's CA and present the named certificate, if any."""
    pki = scenario.options.pki
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(f"{pki}/ca.pem")
    context.minimum_version = context.maximum_version = version
    if name:
        context.load_cert_chain(f"{pki}/{name}.pem", f"{pki}/{name}.key")
    return pika.SSLOptions(context, "localhost")


def refusal(scenario, **parameters):
    """Why connecting fails; empty if it succeeds."""
    try:
        scenario.connect(**parameters)
    except (pika.exceptions.AMQPConnectionError, OSError) as error:
        return repr(error)
    return ""


def arguments(parser):
    parser.add_argument("--pki", required=True, help="directory with the certificates")


def body(scenario):
    login = pika.PlainCredentials("guest", "secret-password")
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        for name in (None, "expired", "untrusted"):
            options = tls_options(scenario, name, version)
            scenario.check(f"{version.name} refuses {name}", refusal(scenario, credentials=login, ssl_options=options))
        channel = scenario.connect(credentials=login, ssl_options=tls_options(scenario, "client", version)).channel()
        queue = scenario.name_of("tls")
        channel.queue_declare(queue, durable=True, arguments=QUORUM)
        channel.confirm_delivery()
        for message in (b"secret-body", b"secret-body" * 100_000):
            channel.basic_publish("", queue, message)
            _, _, received = get_within(channel, queue, 30, auto_ack=True)
            scenario.check(f"{version.name} carries {len(message)} bytes", received == message)


if __name__ == "__main__":
    run("tls", body, arguments)
