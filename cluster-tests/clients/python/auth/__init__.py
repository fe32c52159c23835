"""Authentication and authorization backends."""
