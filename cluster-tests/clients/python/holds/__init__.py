"""Connections whose publishes are held."""
