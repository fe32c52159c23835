"""Where the two brokers are, and how long they are compared."""

from pathlib import Path


def pytest_addoption(parser):
    parser.addoption("--http", type=int, help="Warren's HTTP port")
    parser.addoption("--rabbitmq-http", type=int, help="RabbitMQ's HTTP port")
    parser.addoption("--seed", type=int, default=1, help="the seed of the first program; the next ones count up")
    parser.addoption("--programs", type=int, default=2000, help="how many programs to run at most")
    parser.addoption("--seconds", type=float, default=60, help="starts no program after this time")
    parser.addoption("--warren-binary", type=Path, help="checks the configuration")
    parser.addoption("--rabbitmq-prefix", type=Path, help="where RabbitMQ is installed")
