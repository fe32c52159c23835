//! RabbitMQ's records as definitions. Later releases only append fields, so trailing ones are optional.

use std::collections::BTreeMap;
use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::table::Tables;
use super::values::{self, Arguments, Result, Skip, boolean, object, text};
use crate::definitions::{Definitions, Key, Kind, normalize};
use crate::erlang::Term;
use crate::report::{Report, TableStats};

/// Positions among the fields of `amqqueue`.
const QUEUE_PID: usize = 5;
const QUEUE_TYPE: usize = 18;

type Convert = fn(&[Term], &mut Arguments) -> Result<(Kind, Value)>;

/// The record name and the conversion of a table.
fn converter(table: &str) -> Option<(&'static str, Convert)> {
    Some(match table {
        "rabbit_vhost" => ("vhost", |fields, _| vhost(fields)),
        "rabbit_user" => ("internal_user", |fields, _| user(fields)),
        "rabbit_user_permission" => ("user_permission", |fields, _| permission(fields)),
        "rabbit_topic_permission" => ("topic_permission", |fields, _| topic_permission(fields)),
        "rabbit_runtime_parameters" => ("runtime_parameters", |fields, _| parameter(fields)),
        "rabbit_durable_exchange" => ("exchange", exchange),
        "rabbit_durable_queue" => ("amqqueue", queue),
        "rabbit_durable_route" => ("route", binding),
        _ => return None,
    })
}

/// Returns the definitions, and the node of each queue or of its leader.
pub fn to_definitions(tables: Tables, report: &mut Report) -> (Definitions, BTreeMap<Key, String>) {
    report.progress.start("converting", Some(tables.values().map(|table| table.len()).sum()));
    let mut definitions = Definitions::new();
    let mut homes = BTreeMap::new();
    for (name, table) in tables {
        let mut stats = TableStats { read: table.len(), ..TableStats::default() };
        if let Some(converter) = converter(&name) {
            for record in table.into_records() {
                report.progress.advance(1);
                match convert(&record, converter, &mut definitions, report) {
                    Ok(key) => {
                        homes.extend(home(&record).map(|node| (key, node.to_owned())));
                        stats.written += 1;
                    }
                    Err(reason) => {
                        if matches!(reason, Skip::NotUtf8 | Skip::Malformed) {
                            let key = record.as_tuple().and_then(|fields| fields.get(1)).map(show).unwrap_or_default();
                            report.warn(format!("{name}: skipped {key}: {reason}; --typed keeps it"));
                        }
                        *stats.skipped.entry(reason.to_string()).or_default() += 1;
                    }
                }
            }
        } else if stats.read > 0 {
            report.warn(format!("{name}: skipped {} records of a plugin; --typed keeps them", stats.read));
            stats.skipped.insert("plugin table".to_owned(), stats.read);
            report.progress.advance(stats.read);
        }
        report.tables.insert(name, stats);
    }
    (definitions, homes)
}

/// Writes every record of every table as a JSON line that loses nothing.
pub fn write_typed(tables: Tables, out: &mut dyn Write, report: &mut Report) -> io::Result<()> {
    report.progress.start("writing", Some(tables.values().map(|table| table.len()).sum()));
    for (name, table) in tables {
        let mut stats = TableStats { read: table.len(), ..TableStats::default() };
        for record in table.into_records() {
            writeln!(out, r#"{{"table":{},"record":{}}}"#, json!(name), record.to_typed_json())?;
            stats.written += 1;
            report.progress.advance(1);
        }
        report.tables.insert(name, stats);
    }
    Ok(())
}

fn convert(
    record: &Term,
    (name, convert): (&str, Convert),
    into: &mut Definitions,
    report: &mut Report,
) -> Result<Key> {
    let mut arguments = Arguments::default();
    let (kind, object) = convert(record.record(name).ok_or(Skip::Malformed)?, &mut arguments)?;
    let key = normalize::insert(into, kind, object).map_err(|_| Skip::Malformed)?.ok_or(Skip::BuiltIn)?;
    // Warn of widened integers only for bindings, whose identity includes the types. A redeclaration of a queue or
    // exchange treats all integer types alike.
    if arguments.retyped || (arguments.widened && kind == Kind::Binding) {
        report.warn(format!("{key}: JSON does not keep the AMQP types of its arguments; --typed shows them"));
    }
    Ok(key)
}

/// A record's key, for a warning.
fn show(term: &Term) -> String {
    match term {
        Term::Atom(name) => name.to_string(),
        Term::Binary(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Term::Tuple(items) => format!("{{{}}}", items.iter().map(show).collect::<Vec<_>>().join(",")),
        _ => "_".to_owned(),
    }
}

fn home(record: &Term) -> Option<&str> {
    match record.record("amqqueue")?.get(QUEUE_PID)? {
        Term::Pid(node, _) => Some(node),
        raft_server => raft_server.as_tuple()?.get(1)?.as_atom(),
    }
}

/// The fields of a record that has only texts.
fn texts<'a, const N: usize>(term: &'a Term, record: &str) -> Result<[&'a str; N]> {
    let fields = term.record(record).ok_or(Skip::Malformed)?.iter().map(text);
    fields.collect::<Result<Vec<_>>>()?.try_into().map_err(|_| Skip::Malformed)
}

/// The limits are left out: they are a cache of the `vhost-limits` parameter.
fn vhost(fields: &[Term]) -> Result<(Kind, Value)> {
    let [name, _limits, rest @ ..] = fields else { return Err(Skip::Malformed) };
    Ok((Kind::Vhost, json!({"name": text(name)?, "metadata": rest.first().map(object).transpose()?})))
}

fn user(fields: &[Term]) -> Result<(Kind, Value)> {
    let [name, Term::Binary(hash), Term::List(tags), algorithm, rest @ ..] = fields else {
        return Err(Skip::Malformed);
    };
    let user = json!({
        "name": text(name)?,
        "password_hash": STANDARD.encode(hash),
        "hashing_algorithm": values::json(algorithm)?,
        "tags": tags.iter().map(text).collect::<Result<Value>>()?,
        "limits": rest.first().map(object).transpose()?,
    });
    Ok((Kind::User, user))
}

fn permission(fields: &[Term]) -> Result<(Kind, Value)> {
    let [key, patterns] = fields else { return Err(Skip::Malformed) };
    let [user, vhost] = texts(key, "user_vhost")?;
    let [configure, write, read] = texts(patterns, "permission")?;
    Ok((Kind::Permission, json!({"user": user, "vhost": vhost, "configure": configure, "write": write, "read": read})))
}

fn topic_permission(fields: &[Term]) -> Result<(Kind, Value)> {
    let [key, patterns] = fields else { return Err(Skip::Malformed) };
    let Some([key, exchange]) = key.record("topic_permission_key") else { return Err(Skip::Malformed) };
    let [user, vhost] = texts(key, "user_vhost")?;
    let [_, write, read] = texts(patterns, "permission")?;
    let permission = json!({"user": user, "vhost": vhost, "exchange": text(exchange)?, "write": write, "read": read});
    Ok((Kind::TopicPermission, permission))
}

fn parameter(fields: &[Term]) -> Result<(Kind, Value)> {
    let [key, value] = fields else { return Err(Skip::Malformed) };
    let Some([vhost, component, name]) = key.as_tuple() else {
        return match text(key)? {
            // Skip the import hash here, since its raw bytes would cause a warning about invalid UTF-8.
            normalize::IMPORT_HASH => Err(Skip::BuiltIn),
            name => Ok((Kind::GlobalParameter, json!({"name": name, "value": object(value)?}))),
        };
    };
    let vhost = text(vhost)?;
    let component = text(component)?;
    let name = text(name)?;
    let mut value = if component == "federation-upstream-set" { values::json(value)? } else { object(value)? };
    if component == "policy" {
        let policy = value.as_object_mut().ok_or(Skip::Malformed)?;
        policy.extend([("vhost".to_owned(), vhost.into()), ("name".to_owned(), name.into())]);
        return Ok((Kind::Policy, value));
    }
    Ok((Kind::Parameter, json!({"vhost": vhost, "component": component, "name": name, "value": value})))
}

fn exchange(fields: &[Term], types: &mut Arguments) -> Result<(Kind, Value)> {
    let [name, kind, durable, auto_delete, internal, arguments, ..] = fields else { return Err(Skip::Malformed) };
    let [vhost, _, name] = texts(name, "resource")?;
    let exchange = json!({
        "vhost": vhost,
        "name": name,
        "type": text(kind)?,
        "durable": boolean(durable)?,
        "auto_delete": boolean(auto_delete)?,
        "internal": boolean(internal)?,
        "arguments": types.table(arguments)?,
    });
    Ok((Kind::Exchange, exchange))
}

fn queue(fields: &[Term], types: &mut Arguments) -> Result<(Kind, Value)> {
    let [name, durable, auto_delete, owner, arguments, ..] = fields else { return Err(Skip::Malformed) };
    if matches!(owner, Term::Pid(..)) {
        return Err(Skip::Exclusive);
    }
    let [vhost, _, name] = texts(name, "resource")?;
    let queue = json!({
        "vhost": vhost,
        "name": name,
        "type": fields.get(QUEUE_TYPE).map_or(Ok("classic"), text)?,
        "durable": boolean(durable)?,
        "auto_delete": boolean(auto_delete)?,
        "arguments": types.table(arguments)?,
    });
    Ok((Kind::Queue, queue))
}

fn binding(fields: &[Term], types: &mut Arguments) -> Result<(Kind, Value)> {
    let Some([source, key, destination, arguments]) = fields.first().and_then(|key| key.record("binding")) else {
        return Err(Skip::Malformed);
    };
    let [vhost, _, source] = texts(source, "resource")?;
    let [_, kind, destination] = texts(destination, "resource")?;
    let mut binding = json!({
        "vhost": vhost,
        "source": source,
        "destination_type": kind,
        "destination": destination,
        "routing_key": text(key)?,
        "arguments": types.table(arguments)?,
    });

    if (types.widened || types.retyped)
        && let Some(table) = values::typed_table(arguments)
    {
        binding[normalize::EXACT_ARGUMENTS] = STANDARD.encode(table.to_bytes()).into();
        // Nothing is lost, so there is nothing to warn of.
        *types = Arguments::default();
    }
    Ok((Kind::Binding, binding))
}
