"""Listeners with TLS, and logins by certificate."""
