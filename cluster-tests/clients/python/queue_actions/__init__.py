"""Redrives, pauses, protection and the log of deletions."""
