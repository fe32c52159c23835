"""An LDAP directory for auth/ldap_backend.py, and the configuration of each of its cases."""
