"""Tests of AMQP 1.0; amqp10_suite.py runs them."""
