"""An operator's tasks: forming a cluster, following the runbook, and migrating."""
