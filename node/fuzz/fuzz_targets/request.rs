//! Request targets of the topology API, and JSON bodies of the HTTP API with the field tables in them.

#![no_main]

use warren_http::Json;
use warren_metastore::field_json;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let Ok(text) = str::from_utf8(data) {
        warren_topology_api::fuzzing::request_target(text);
    }

    let Ok(json) = Json::parse(data) else { return };
    let _ = (json.flag("a", false), json.integer("a"), json.list("a"), json.short_text("a"));
    if let Ok(table) = json.table("a") {
        assert_eq!(field_json::check_depth(&table), Ok(()));
        assert!(field_json::table(&field_json::object(&table)).is_ok_and(|again| again == table));
    }
});
