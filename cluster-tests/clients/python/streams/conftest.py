"""Each case has a virtual host, whose queues are streams."""

import pytest
from amqp10.case import Case


@pytest.fixture
def case(scenario, request):
    with Case(scenario, request.function.__name__, "stream") as opened:
        yield opened
