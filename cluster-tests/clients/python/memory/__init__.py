"""Loads that test or measure a node's use of memory."""
