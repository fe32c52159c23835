"""Atomic commits."""
