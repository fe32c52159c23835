//! `/exchanges/NAME`.

use warren_broker::Broker;
use warren_broker::access::Resource;
use warren_broker::error::no_exchange;
use warren_broker::operations::{Context, ExchangeSpec};
use warren_metastore::records::ExchangeKind;
use warren_proto::table::FieldTable;

use crate::fields::{Fields, check_text_argument};
use crate::{ApiError, Document, Response};

#[warren_env::boxed]
pub async fn declare(broker: &Broker, caller: &Context, name: String, body: FieldTable) -> Result<Response, ApiError> {
    let fields = Fields::new("exchange", body, &["type", "durable", "auto_delete", "internal", "arguments"])?;
    let spec = ExchangeSpec {
        name: name.clone(),
        kind: fields.text("type")?.unwrap_or_else(|| "direct".into()),
        passive: false,
        durable: fields.flag("durable", true)?,
        auto_delete: fields.flag("auto_delete", false)?,
        internal: fields.flag("internal", false)?,
        arguments: fields.arguments()?,
    };
    check_text_argument(&spec.arguments, "alternate-exchange")?;
    warren_broker::operations::check_exchange_type(&ExchangeKind::from_name(&spec.kind), &spec.arguments)
        .map_err(ApiError::in_body)?;
    let exists = || broker.metadata().exchange(&caller.vhost, &name).is_some();
    if name.is_empty() || !exists() {
        check_unreserved(caller, &name)?;
    }
    match broker.topology().exchange_declare(caller, spec).await.map_err(ApiError::from) {
        Ok(()) => Ok(Response::NO_CONTENT),
        Err(ApiError::Conflict(limit)) if !exists() => Err(ApiError::Forbidden(limit)),
        Err(error) => Err(error),
    }
}

#[warren_env::boxed]
pub async fn get(broker: &Broker, caller: &Context, name: &str) -> Result<Response, ApiError> {
    broker.access().check_any(&caller.user, &caller.vhost, Resource::Exchange(name)).await?;
    let metadata = broker.metadata();
    let exchange = metadata.find(|| metadata.exchange(&caller.vhost, name)).await;
    let exchange = exchange.ok_or_else(|| no_exchange(&caller.vhost, name))?;
    Ok(Response::ok(Document::Object(vec![
        ("name", Document::text(name)),
        ("vhost", Document::text(&caller.vhost)),
        ("type", Document::text(exchange.kind.name())),
        ("durable", Document::Bool(exchange.durable)),
        ("auto_delete", Document::Bool(exchange.auto_delete)),
        ("internal", Document::Bool(exchange.internal)),
        ("arguments", Document::arguments(&exchange.arguments)),
    ])))
}

#[warren_env::boxed]
pub async fn delete(broker: &Broker, caller: &Context, name: &str) -> Result<Response, ApiError> {
    check_unreserved(caller, name)?;
    broker.topology().exchange_delete(caller, name, false).await?;
    Ok(Response::NO_CONTENT)
}

fn check_unreserved(caller: &Context, name: &str) -> Result<(), ApiError> {
    match name {
        "" => Err(ApiError::default_exchange()),
        _ if name.starts_with("amq.") => Err(ApiError::reserved("exchange", name, &caller.vhost)),
        _ => Ok(()),
    }
}
