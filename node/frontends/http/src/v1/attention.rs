//! What needs an operator's attention.

use serde_json::{Value, json};
use warren_management::attention::{self, Reader, Scope, Thresholds};
use warren_management::unacknowledged;

use super::{consumers, exchanges, queues};
use crate::Role::Management;
use crate::listing::Listing;
use crate::{ApiError, Call, Result, Route};

const THRESHOLDS: &[&str] =
    &["older_than:integer?", "unacked_for:integer?", "growing_for:integer?", "dropped_within:integer?"];

pub fn routes() -> Vec<Route> {
    let list = |pattern, summary| Route::new(pattern, Management, summary, list).paged().query(THRESHOLDS);
    vec![
        list("GET /attention", "List what needs attention"),
        list("GET /attention/{vhost}", "List what needs attention in a virtual host"),
        list("GET /attention/{vhost}/{queue}", "List what is wrong with a queue"),
        list("GET /exchanges/{vhost}/{exchange}/attention", "List what is wrong with an exchange"),
        Route::new("GET /queues/{vhost}/{queue}/unacknowledged", Management, "List who holds deliveries", holders),
    ]
}

async fn list(call: Call) -> Result {
    let thresholds = Thresholds::parse(|name| {
        let invalid = |_| ApiError::bad_request(format!("{name} must be a whole number of seconds"));
        call.query(name).map(str::parse::<u32>).transpose().map_err(invalid)
    })?;
    let mut listing = Listing::parse(&call)?;
    let vhosts = call.vhosts().await;
    let is_visible = |name: &str| vhosts.binary_search_by(|vhost| (**vhost).cmp(name)).is_ok();
    let queue = if call.optional_param("queue").is_some() { Some(queues::existing(&call).await?) } else { None };
    let scope = match call.optional_param("exchange") {
        Some(exchange) => {
            exchanges::require(&call, exchange).await?;
            Scope::Exchange(call.param("vhost"), exchange)
        }
        None => queue.as_ref().map_or(Scope::Vhosts(&is_visible), Scope::Queue),
    };

    let found = attention::list(&*call.process, scope, thresholds, Reader::User(&call.user)).await?;
    call.mark_missing(found.unresponsive);
    let names: Vec<&str> = found.items.iter().map(|finding| finding.name.as_str()).collect();
    let page = listing.select(&names, &|at| json!(found.items[at]))?;
    let mut page: Vec<Value> = page.into_iter().map(|at| json!(found.items[at])).collect();
    consumers::add_clients(&call, &mut page).await?;
    listing.respond(&mut page.into_iter())
}

async fn holders(call: Call) -> Result {
    let queue = queues::existing(&call).await?;
    let holders = unacknowledged::list(&*call.process, &call.context(), &queue.name).await?;
    let mut holders: Vec<Value> = holders.iter().map(|holder| json!(holder)).collect();
    consumers::add_clients(&call, &mut holders).await?;
    call.list(holders)
}
