//! LDAP queries, their way from `advanced.config` through a line, and names in DNs.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| warren_auth::fuzzing::ldap_query(data));
