"""The drill starts its own nodes."""

from pathlib import Path


def pytest_addoption(parser):
    parser.addoption("--warren", type=Path, help="the binary")
    parser.addoption("--port", type=int, help="the first of nine free ports")
