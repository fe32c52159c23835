"""Features of AMQP 0-9-1, and task frameworks that use the protocol."""
