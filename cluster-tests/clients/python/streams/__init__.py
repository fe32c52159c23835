"""The cases of streams_suite.py."""
