//! Request targets of the topology API, and JSON bodies of the HTTP API with the field tables in them.

#![no_main]

// `body` imports `field_json` and `intake` from the broker.
extern crate self as warren_broker;

#[allow(dead_code)]
#[path = "../../frontends/http/src/body.rs"]
mod body;
#[allow(dead_code)]
#[path = "../../cluster/src/field_json.rs"]
mod field_json;
#[path = "../../services/topology-api/src/target.rs"]
mod target;

/// Replaces the error of both APIs.
#[allow(dead_code)]
#[derive(Debug)]
pub enum ApiError {
    BadRequest(String),
}

type Result<T> = std::result::Result<T, ApiError>;

impl ApiError {
    fn new(_: axum::http::StatusCode, _: &str, reason: &str) -> Self {
        Self::bad_request(reason)
    }

    fn bad_request(reason: impl ToString) -> Self {
        ApiError::BadRequest(reason.to_string())
    }

    fn tagged(self, _: &str) -> Self {
        self
    }
}

// Parsing uses neither of these two modules.
#[allow(dead_code)]
mod error {
    pub enum BrokerError {
        PreconditionFailed(String),
    }
}

mod intake {
    pub enum Intake {}

    #[derive(Default)]
    pub struct Inflow {}

    impl Inflow {
        pub fn admit(&mut self, _: &Intake, _: usize) -> bool {
            true
        }

        pub async fn retry(&self) {}
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let Ok(Ok(target)) = str::from_utf8(data).map(target::Target::parse) {
        let _ = (target.flag("a"), target.segments.last().copied().map(target::name));
    }
    let Ok(json) = body::Json::parse(data) else { return };
    let _ = (json.flag("a", false), json.integer("a"), json.list("a"), json.short_text("a"));
    if let Ok(table) = json.table("a") {
        assert_eq!(field_json::check_depth(&table), Ok(()));
        assert!(field_json::table(&field_json::object(&table)).is_ok_and(|again| again == table));
    }
});
