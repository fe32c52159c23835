"""Test cases for MQTT."""
