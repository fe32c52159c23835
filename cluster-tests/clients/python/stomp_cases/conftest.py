"""Each case has a virtual host, with STOMP clients."""

import pytest

from .case import Case


@pytest.fixture
def case(scenario, request):
    with Case(scenario, request.function.__name__) as opened:
        yield opened
