"""Arguments, dead letters and deletion of classic and quorum queues."""
