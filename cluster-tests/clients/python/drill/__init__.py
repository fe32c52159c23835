"""The bad-day drill: a rolling restart and the replacement of a node, with a backlog and under load."""
