"""Cases for the metrics endpoints, the event exchange and the firehose."""
