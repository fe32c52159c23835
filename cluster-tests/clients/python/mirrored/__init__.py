"""Classic queues under an ha-mode policy."""
