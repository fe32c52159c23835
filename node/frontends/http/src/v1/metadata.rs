//! Browsing, searching and watching the metadata tree.

use std::time::Duration;

use warren_management::metadata_tree::{self, Children};

use crate::{ApiError, Call, Result, Role, Route, ok};

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 500;
/// The default and the longest wait for a change, in seconds. Many proxies end a request that is silent for a minute.
const MAX_WAIT: u64 = 30;
const EVERYTHING: &str = "/**";

pub fn routes() -> Vec<Route> {
    let role = Role::Administrator;
    vec![
        Route::new("GET /metadata", role, "Browse the metadata tree", browse).query(&[
            "path:string?",
            "name:string?",
            "offset:integer?",
            "limit:integer?",
        ]),
        Route::new("GET /metadata/matches", role, "List the nodes of the metadata tree that match a pattern", matches)
            .query(&["pattern:string?", "offset:integer?", "limit:integer?"]),
        Route::new("GET /metadata/changes", role, "Wait for changes of the metadata tree", changes).query(&[
            "pattern:string?",
            "from:integer?",
            "wait:integer?",
        ]),
    ]
}

/// The offset and the limit.
fn page(call: &Call) -> Result<(usize, usize)> {
    let number = |name: &str, default: usize| call.query(name).map_or(Ok(default), str::parse::<usize>);
    let Ok(offset) = number("offset", 0) else {
        return Err(ApiError::bad_request("offset must be a whole number"));
    };
    let Ok(limit @ 1..=MAX_LIMIT) = number("limit", DEFAULT_LIMIT) else {
        return Err(ApiError::bad_request(format!("limit must be from 1 to {MAX_LIMIT}")));
    };
    Ok((offset, limit))
}

async fn browse(call: Call) -> Result {
    let (offset, limit) = page(&call)?;
    let page = Children { containing: call.query("name").unwrap_or_default(), offset, limit };
    let path = call.query("path").unwrap_or("/");
    ok(warren_env::blocking::in_place(|| metadata_tree::browse(&call.broker, &call.actor(), path, page))?)
}

async fn matches(call: Call) -> Result {
    let (offset, limit) = page(&call)?;
    let pattern = metadata_tree::pattern(call.query("pattern").unwrap_or(EVERYTHING))?;
    ok(warren_env::blocking::in_place(|| metadata_tree::matches(&call.broker, &call.actor(), &pattern, offset, limit))?)
}

async fn changes(call: Call) -> Result {
    let pattern = metadata_tree::pattern(call.query("pattern").unwrap_or(EVERYTHING))?;
    let Ok(from) = call.query("from").map(str::parse::<u64>).transpose() else {
        return Err(ApiError::bad_request("from must be a revision"));
    };
    let Ok(wait @ 0..=MAX_WAIT) = call.query("wait").map_or(Ok(MAX_WAIT), str::parse::<u64>) else {
        return Err(ApiError::bad_request(format!("wait must be from 0 to {MAX_WAIT} seconds")));
    };
    ok(metadata_tree::changes(&call.broker, &call.actor(), &pattern, from, Duration::from_secs(wait)).await?)
}
