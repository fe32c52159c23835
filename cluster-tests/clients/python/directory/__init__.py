"""An LDAP directory for auth_ldap.py, and the configuration of each of its cases."""
