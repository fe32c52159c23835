//! Shovels and federation.
