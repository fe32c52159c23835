//! `metadata get|list|tree|export|watch`: shows this node's copy of the metadata tree, without password hashes.

use std::time::Duration;

use serde_json::{Value, json};
use warren_broker::Broker;
use warren_management::metadata_tree::{self, pattern};
use warren_management::wire::{LINE, Request, Row};
use warren_management::{Code, Error};
use warren_metastore::export::{self, Secrets};
use warren_metastore::records::record_name;
use warren_metastore::tree::{Node, Path, Payload, Tree};

use super::OPERATOR;
use super::response::{CommandResult, Response, reply, row};

/// The machine-readable fields that `list` and `tree` return for each tree node, in addition to its line of text.
pub const COLUMNS: [&str; 3] = ["path", "record", "child_list_length"];
/// Lines of one reply, at most.
const MAX_LINES: usize = 200_000;

type Rows = Result<Vec<Row>, Error>;

/// `metadata get|list|tree|export|watch [path]`.
pub async fn show(broker: &Broker, request: &Request) -> CommandResult {
    let action = request.text("action")?.to_owned();
    let text = request.optional("path").unwrap_or_default().to_owned();
    if action == "watch" {
        let pattern = pattern(if text.is_empty() { "/**" } else { &text })?;
        let from = request.args.get("from").and_then(Value::as_u64);
        let timeout = Duration::from_millis(request.timeout_ms / 2);
        return reply(metadata_tree::changes(broker, OPERATOR, &pattern, from, timeout).await);
    }

    // A full export includes its revision. Keep the changes after it, so that a watch can start from that revision.
    if action == "export" && text.is_empty() {
        broker.metadata().keep_changes();
    }
    let (tree, revision) = {
        let view = broker.metadata().projections().peek();
        (view.tree().clone(), view.applied())
    };

    // Walking a large tree is slow, so it runs on a blocking thread. `tree` is an immutable snapshot.
    let work = warren_env::blocking::spawn(move || match action.as_str() {
        "get" => get(&tree, &text),
        "list" => list(&tree, &text),
        "tree" => outline(&tree, &text),
        "export" if text.is_empty() => bounded(export::lines_with(&tree, revision, entry).map(plain)),
        "export" => matching(&tree, &text, |path, node| plain(entry(path, node).to_string())),
        other => Err(Error::new(Code::Invalid, format!("unknown action `{other}`: get, list, tree, export or watch"))),
    });
    work.await.map_err(Error::internal)?.map(Response::Rows)
}

/// A node as an export has it, and its fields as the HTTP API shows them.
fn entry(path: &Path, node: &Node) -> Value {
    let mut shown = export::line(path, node, Secrets::Hidden);
    if let Some(fields) = metadata_tree::fields(path, node) {
        shown["readable"] = fields.into();
    }
    shown
}

/// One node, which must be there.
fn get(tree: &Tree, text: &str) -> Rows {
    let (path, _) = pattern(text)?.target().map_err(|error| Error::new(Code::Invalid, error.to_string()))?;
    let node = tree.node(&path).ok_or_else(|| not_found(&path))?;
    let mut shown = entry(&path, node);
    let children: Vec<String> = node.children().map(|(component, _)| component.to_string()).collect();
    if let Some(object) = shown.as_object_mut() {
        // The raw payload would only repeat the decoded fields.
        if object.contains_key("fields") {
            object.remove("payload");
        }
        object.insert("child_list_length".to_owned(), json!(children.len()));
        children_shown(object, children);
    }
    let pretty = serde_json::to_string_pretty(&shown).map_err(|e| Error::new(Code::Internal, e.to_string()))?;
    Ok(pretty.lines().map(str::to_owned).map(plain).collect())
}

/// Names of children that `get` shows.
const MAX_CHILDREN: usize = 100;

fn children_shown(object: &mut serde_json::Map<String, Value>, mut children: Vec<String>) {
    if children.len() <= MAX_CHILDREN {
        object.insert("children".to_owned(), json!(children));
    } else {
        children.truncate(MAX_CHILDREN);
        object.insert("first_children".to_owned(), json!(children));
    }
}

/// The paths of all nodes that match, each with its kind of record; of one node, those of its children.
fn list(tree: &Tree, text: &str) -> Rows {
    let listed = |path: &Path, node: &Node| labelled(path.to_string(), path, node);
    let Some(path) = pattern(text)?.as_path() else { return matching(tree, text, listed) };
    let node = tree.node(&path).ok_or_else(|| not_found(&path))?;
    bounded(node.children().map(|(name, child)| listed(&path.child(name.clone()), child)))
}

/// A node and all beneath it, each deeper level further to the right.
fn outline(tree: &Tree, text: &str) -> Rows {
    fn walk(depth: usize, name: &str, path: &Path, node: &Node, rows: &mut Vec<Row>) {
        if rows.len() > MAX_LINES {
            return;
        }
        rows.push(labelled(format!("{}{name}", "  ".repeat(depth)), path, node));
        for (component, child) in node.children() {
            walk(depth + 1, &component.to_string(), &path.child(component.clone()), child, rows);
        }
    }
    let path = pattern(text)?.as_path().ok_or_else(|| Error::new(Code::Invalid, "`tree` shows one node"))?;
    let node = tree.node(&path).ok_or_else(|| not_found(&path))?;
    let mut rows = Vec::new();
    walk(0, &path.to_string(), &path, node, &mut rows);
    bounded(rows.into_iter())
}

/// A row for each node that matches the pattern `text`.
fn matching(tree: &Tree, text: &str, to_row: impl Fn(&Path, &Node) -> Row) -> Rows {
    let mut rows = Vec::new();
    tree.visit(&pattern(text)?, &mut |at, node| {
        rows.push(to_row(&Path::new(at.to_vec()), node));
        rows.len() <= MAX_LINES
    });
    bounded(rows.into_iter())
}

fn plain(line: String) -> Row {
    row([(LINE, line.into())])
}

/// A row with the [`COLUMNS`], and with a line of text that shows `label` and the node's kind of record.
fn labelled(label: String, path: &Path, node: &Node) -> Row {
    let name = |payload: &Payload| record_name(payload).map_or_else(|| format!("kind {}", payload.kind), str::to_owned);
    let record = node.payload().map(name);
    let mut row = plain(match &record {
        Some(record) => format!("{label} [{record}]"),
        None => label,
    });

    let cells: [Value; 3] = [path.to_string().into(), record.into(), node.properties().child_list_length.into()];
    row.extend(COLUMNS.map(str::to_owned).into_iter().zip(cells));
    row
}

fn bounded(rows: impl Iterator<Item = Row>) -> Rows {
    let rows: Vec<Row> = rows.take(MAX_LINES + 1).collect();
    if rows.len() > MAX_LINES {
        let text = format!("more than {MAX_LINES} nodes match: name a path or a pattern that fewer match");
        return Err(Error::new(Code::Invalid, text));
    }
    Ok(rows)
}

fn not_found(path: &Path) -> Error {
    Error::new(Code::NotFound, format!("node_not_found: {path} does not exist"))
}

#[cfg(test)]
mod tests {
    use warren_metastore::machine::{Machine, Meta};
    use warren_metastore::records::{User, Vhost};
    use warren_proto::ids::Reference;

    use super::*;

    fn lines(rows: Rows) -> Vec<String> {
        rows.unwrap().iter().map(|row| row[LINE].as_str().unwrap().to_owned()).collect()
    }

    fn tree() -> Tree {
        let mut machine = Machine::new();
        let user = User::with_password("guest", b"guest", [7; 4], vec!["administrator".into()]);
        for (n, write) in [user.create(), Vhost::named("a/b").create(Some("guest"))].iter().enumerate() {
            let reference = Reference::new(n as u64 + 1, 0);
            let meta = Meta { reference, ts_ms: 0, version: *Machine::VERSIONS.end() };
            assert!(machine.apply(meta, &write.to_bytes(None)).reply.is_ok());
        }
        machine.tree()
    }

    #[test]
    fn paths_are_given_from_the_root_or_from_where_records_lie() {
        let tree = tree();
        let expected = ["/:warren/:vhosts/a%2Fb [virtual host]"];
        assert_eq!(lines(list(&tree, "/:warren/:vhosts/*")), expected);
        assert_eq!(lines(list(&tree, ":vhosts")), expected);
        let found = list(&tree, "/**/guest").unwrap();
        assert_eq!(found.len(), 2, "{found:?}");
        assert_eq!(get(&tree, ":vhosts/x").unwrap_err().code, Code::NotFound);
        let many = get(&tree, ":vhosts/*").unwrap_err();
        assert!(many.code == Code::Invalid && many.message.starts_with("possibly_matching_many_nodes"));
        assert_eq!(get(&tree, ":Vhosts").unwrap_err().code, Code::Invalid);
    }

    #[test]
    fn no_hash_of_a_password_is_shown() {
        let tree = tree();
        let shown = lines(get(&tree, ":users/guest")).join("\n");
        assert!(shown.contains("administrator") && !shown.contains("07070707"), "{shown}");
        let lines = lines(matching(&tree, "/**", |path, node| plain(entry(path, node).to_string())));
        assert!(lines.iter().all(|line| !line.contains("07070707")) && lines.len() > 10);
    }

    #[test]
    fn the_outline_has_a_line_for_each_node() {
        let tree = tree();
        let lines = lines(outline(&tree, "/"));
        assert_eq!(lines.len() as u64, tree.count());
        assert_eq!(lines[..2], ["/", "  :warren"]);
        assert!(lines.contains(&"          amq.topic [exchange]".to_owned()), "{lines:?}");
    }
}
