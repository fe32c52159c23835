"""A rehearsal of the upgrade from the previous release."""
