//! External authentication backends.
