"""Backups, and messages as files."""
