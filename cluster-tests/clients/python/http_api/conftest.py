"""Each case has a virtual host, with an HTTP client."""

import pytest

from http_api.case import Case


def pytest_addoption(parser):
    parser.addoption("--other-port", type=int, help="an HTTPS listener, or another cluster")
    parser.addoption("--ca-file", help="the authority of that listener's certificate")


@pytest.fixture
def case(scenario, request):
    yield Case(scenario, request.function.__name__, "/broker" if request.path.stem == "settings" else "")
    scenario.close()
