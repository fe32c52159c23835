//! Commands for shovels and federation links.

use serde_json::{Value, json};
use warren_broker::Broker;
use warren_management::wire::{Request, Row};
use warren_shovel::{Status, control};

use super::OPERATOR;
use super::response::{CommandResult, reply, rows};

pub async fn shovel_status(broker: &Broker, request: &Request) -> CommandResult {
    rows(control::shovels(broker).await?.iter().map(|status| row(status, request)))
}

pub async fn federation_status(broker: &Broker, request: &Request) -> CommandResult {
    let links = control::links(broker).await?;
    rows(links.iter().filter(|link| link.is_down() || !request.flag("only-down")).map(|status| row(status, request)))
}

pub async fn restart_shovel(broker: &Broker, request: &Request) -> CommandResult {
    let shovel = control::shovel(broker, &request.vhost, request.text("name")?).await?;
    reply(control::restart(broker, OPERATOR, &shovel).await)
}

pub async fn delete_shovel(broker: &Broker, request: &Request) -> CommandResult {
    reply(control::delete_shovel(broker, OPERATOR, &request.vhost, request.text("name")?, request.flag("force")).await)
}

pub async fn restart_link(broker: &Broker, request: &Request) -> CommandResult {
    reply(control::restart(broker, OPERATOR, &control::link(broker, request.text("id")?).await?).await)
}

pub async fn forget_upstream_queue(broker: &Broker, request: &Request) -> CommandResult {
    reply(control::forget_upstream_queue(broker, OPERATOR, &request.vhost, request.text("queue")?).await)
}

/// The HTTP API's item under rabbitmqctl's column names. What does not apply is empty.
fn row(status: &Status, request: &Request) -> Row {
    let item = status.to_json();
    let cell = |column: &str| -> Value {
        let field = match column {
            "source" => "src_uri".to_owned(),
            "destination" => "dest_uri".to_owned(),
            "last_changed" => "timestamp".to_owned(),
            "termination_reason" => "reason".to_owned(),
            _ => column.replace("source_", "src_").replace("destination_", "dest_"),
        };
        item.get(field).filter(|value| !value.is_null()).cloned().unwrap_or(json!(""))
    };
    request.columns.iter().map(|column| (column.clone(), cell(column))).collect()
}
