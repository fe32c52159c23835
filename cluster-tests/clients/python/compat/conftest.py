"""These cases use clients of several protocols."""

import re

import amqp10.case
import mqtt.case
import pytest


def unique_name(request):
    """Each set of parameters gets a virtual host of its own."""
    return re.sub(r"\W", "_", request.node.name)


@pytest.fixture
def case(scenario, request, kind):
    with mqtt.case.Case(scenario, unique_name(request), kind) as opened:
        yield opened


@pytest.fixture
def amqp(scenario, request, kind):
    """A case whose frame-level clients speak AMQP 1.0 rather than MQTT."""
    with amqp10.case.Case(scenario, unique_name(request), kind) as opened:
        yield opened
