"""Grows each thing that a client can create, and watches the node's memory and work."""
