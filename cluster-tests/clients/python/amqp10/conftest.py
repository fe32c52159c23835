"""Each case has a virtual host, with clients of AMQP 1.0."""

import pytest

from amqp10.case import Case


@pytest.fixture
def case(scenario, request, kind):
    with Case(scenario, f"{request.function.__name__}-{kind}", kind) as opened:
        yield opened
