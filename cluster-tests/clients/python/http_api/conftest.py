"""Each case has a virtual host, with an HTTP client."""

import pytest

from http_api.case import Case


def pytest_addoption(parser):
    parser.addoption("--other-port", type=int, help="an HTTPS listener, or another cluster")
    parser.addoption("--ca-file", help="the authority of that listener's certificate")


@pytest.fixture
def case(scenario, request):
    # The runs of a case with parameters need different virtual hosts.
    name = request.function.__name__[5:35] + (f"-{request.node.callspec.id}" if hasattr(request.node, "callspec") else "")
    yield Case(scenario, name, "/broker" if request.path.stem == "settings" else "")
    scenario.close()
