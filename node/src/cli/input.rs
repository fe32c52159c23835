//! Checks and rewrites of arguments that are particular to one command. A command's row names its function.

use serde_json::{Map, Value, json};
use warren_arguments::Globals;

use super::error::{InputError, UsageError};
use super::validation::Refused;

/// A command line whose arguments have been given their names.
pub struct Input<'a> {
    pub globals: &'a mut Globals,
    /// The words after the command's name, without options.
    pub words: &'a [String],
    /// Arguments and options by name, as the request will have them.
    pub args: &'a mut Map<String, Value>,
}

/// Takes `--address` as the address that clients have for the node, instead of the node's peer address.
pub fn client_address(input: &mut Input<'_>) -> Result<(), Refused> {
    if let Some(address) = input.globals.address.take() {
        input.args.insert("address".to_owned(), Value::from(address));
    }
    Ok(())
}

/// Sends `--dry-run` to the node. Every release that serves the command must know the option.
pub fn send_dry_run(input: &mut Input<'_>) -> Result<(), Refused> {
    input.args.insert("dry-run".to_owned(), input.globals.dry_run.into());
    Ok(())
}

/// Refuses `--offline`, since the removal of a node needs a majority.
pub fn refuse_offline(input: &mut Input<'_>) -> Result<(), Refused> {
    if input.args.contains_key("offline") { Err(UsageError::OfflineRemoval.into()) } else { Ok(()) }
}

/// Refuses `--ram`, since every node stores its metadata on disk.
pub fn refuse_ram(input: &mut Input<'_>) -> Result<(), Refused> {
    if input.args.contains_key("ram") { Err(UsageError::RamNode.into()) } else { Ok(()) }
}

/// Refuses `--global` beside a queue, which is in one virtual host.
pub fn queue_or_global(input: &mut Input<'_>) -> Result<(), Refused> {
    let has_both = input.args.contains_key("queue") && input.args.contains_key("global");
    if has_both { Err(UsageError::TooManyArguments.into()) } else { Ok(()) }
}

/// Accepts only the node type that every node has.
pub fn disk_node_type(input: &mut Input<'_>) -> Result<(), Refused> {
    match input.words.first().map(String::as_str) {
        None | Some("disc" | "disk") => Ok(()),
        Some(_) => Err(UsageError::NodeType.into()),
    }
}

/// Accepts only JSON for `--format`.
pub fn json_format(input: &mut Input<'_>) -> Result<(), Refused> {
    match input.args.get("format") {
        Some(Value::String(name)) if !name.eq_ignore_ascii_case("json") => {
            Err(UsageError::UnsupportedFormat { name: name.clone() }.into())
        }
        _ => Ok(()),
    }
}

/// Passes on every `--vhost`, where other commands take the last one.
pub fn several_vhosts(input: &mut Input<'_>) -> Result<(), Refused> {
    input.args.insert("vhosts".to_owned(), json!(input.globals.vhosts));
    Ok(())
}

/// Takes a signing key from the one option that has it. A file is read on this machine.
pub fn signing_key(input: &mut Input<'_>) -> Result<(), Refused> {
    let key = match ["json", "pem", "pem-file"].map(|name| input.args.remove(name)) {
        [Some(key), None, None] | [None, Some(key), None] => Ok(key),
        [None, None, Some(Value::String(file))] => std::fs::read_to_string(&file)
            .map(Value::from)
            .map_err(|error| InputError::UnreadableFile { path: file.into(), error }),
        _ => Err(InputError::NoSingleSigningKey),
    };
    input.args.insert("key".to_owned(), key.map_err(Refused::Data)?);
    Ok(())
}

/// Accepts a fraction, or `absolute` and a size.
pub fn memory_limit(input: &mut Input<'_>) -> Result<(), Refused> {
    limit(input.args, "", "absolute", " bytes")
}

/// Accepts a size, or `mem_relative` and a factor.
pub fn disk_limit(input: &mut Input<'_>) -> Result<(), Refused> {
    limit(input.args, " bytes", "mem_relative", " times the total RAM")
}

/// Accepts one word, or `keyword` and a value. Adds the limit with its unit as `threshold`, for the banner.
fn limit(args: &mut Map<String, Value>, unit: &str, keyword: &str, keyword_unit: &str) -> Result<(), Refused> {
    let word = |name: &str| args.get(name).and_then(Value::as_str);
    let threshold = match (word("limit"), word("value")) {
        (Some(first), None) if first == keyword => return Err(UsageError::NotEnoughArguments.into()),
        (Some(first), Some(value)) if first == keyword => format!("{value}{keyword_unit}"),
        (Some(limit), None) => format!("{limit}{unit}"),
        _ => return Err(UsageError::TooManyArguments.into()),
    };
    args.insert("threshold".to_owned(), Value::from(threshold));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_have_one_word_or_a_keyword_and_another() {
        let said = |prepare: fn(&mut Input<'_>) -> Result<(), Refused>, words: &[&str]| {
            let names = ["limit", "value"].into_iter().map(str::to_owned);
            let mut args: Map<String, Value> = names.zip(words.iter().map(|word| Value::from(*word))).collect();
            let prepared = prepare(&mut Input { globals: &mut Globals::default(), words: &[], args: &mut args });
            prepared.ok().map(|()| args["threshold"].as_str().unwrap().to_owned())
        };
        assert_eq!(said(memory_limit, &["0.4"]).unwrap(), "0.4");
        assert_eq!(said(memory_limit, &["absolute", "1MB"]).unwrap(), "1MB bytes");
        assert_eq!(said(disk_limit, &["1GB"]).unwrap(), "1GB bytes");
        assert_eq!(said(disk_limit, &["mem_relative", "1.5"]).unwrap(), "1.5 times the total RAM");
        assert!(said(memory_limit, &["absolute"]).is_none());
        assert!(said(disk_limit, &["1GB", "2GB"]).is_none());
    }
}
