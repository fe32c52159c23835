"""Cases of the HTTP API."""
