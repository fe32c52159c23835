"""What tests and benchmarks do to a cluster from outside: start nodes, run `ctl`, call the HTTP API, and wait.

It needs only Python's standard library, because `make bench` and the guest of `make test-hosts` have no clients.
"""

HOST = "127.0.0.1"


class Failed(AssertionError):
    """A node, a command, a request or a wait did not do what was expected."""
