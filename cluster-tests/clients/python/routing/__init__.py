"""Exchange types and message interceptors."""
