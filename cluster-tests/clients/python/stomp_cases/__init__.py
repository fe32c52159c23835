"""The cases of STOMP. Those in destinations, acknowledgements and frames also pass on RabbitMQ 4.2."""
