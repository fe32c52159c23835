//! The MQTT frontend.
