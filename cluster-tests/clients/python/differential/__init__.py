"""Runs the same generated programs against Warren and RabbitMQ, and compares what they answer."""
