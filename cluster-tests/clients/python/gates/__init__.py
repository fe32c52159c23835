"""Delayed delivery, deduplication and message groups."""
