//! The stream protocol frontend.
