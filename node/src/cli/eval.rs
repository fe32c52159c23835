//! `eval`: there is no Erlang to evaluate, so only the fixed expressions of common probes are answered.

use serde_json::Value;
use warren_management::Code;

use super::Call;
use crate::process::exit::Exit;

/// What an expression asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    ReachedTargetSize,
    IsRunning,
    NodeName,
    /// Fails unless the node is running and has no alarm.
    IsHealthy,
}

/// The expressions, without white space.
const PROBES: &[(&str, Probe)] = &[
    ("rabbit_nodes:reached_target_cluster_size().", Probe::ReachedTargetSize),
    ("rabbit:is_booted().", Probe::IsRunning),
    ("rabbit:is_booted(node()).", Probe::IsRunning),
    ("rabbit:is_running().", Probe::IsRunning),
    ("rabbit:is_running(node()).", Probe::IsRunning),
    ("node().", Probe::NodeName),
    (
        "{true,rabbit_app_booted_and_running}={rabbit:is_booted(node()),rabbit_app_booted_and_running},\
         {[],no_alarms}={rabbit:alarms(),no_alarms},[]/=rabbit_networking:active_listeners(),rabbitmq_node_is_healthy.",
        Probe::IsHealthy,
    ),
];

/// The function with which Puppet finds out whether a password needs to be set.
const CHECK_LOGIN: &str = "rabbit_access_control:check_user_pass_login";

/// Prints the expression's value as an Erlang term.
pub async fn run(call: &Call) -> Exit {
    let words = call.args["expression"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let expression: String = words.collect();
    let value = if let Some(probe) = recognise(&expression) {
        evaluate(call, probe).await
    } else if let Some((user, password)) = credentials(&expression) {
        check_login(call, &user, &password).await
    } else {
        let known: Vec<&str> =
            PROBES.iter().filter(|(_, probe)| *probe != Probe::IsHealthy).map(|(text, _)| *text).collect();
        complain!("Error:\nthis expression is not available in Warren, which answers only:\n{}", known.join("\n"));
        complain!("{CHECK_LOGIN}(User, Password).");
        return Exit::Usage;
    };
    match value {
        Ok(term) => {
            say!("{term}");
            Exit::Ok
        }
        Err(exit) => exit,
    }
}

fn recognise(expression: &str) -> Option<Probe> {
    let compact: String = expression.split_whitespace().collect();
    PROBES.iter().find(|(text, _)| *text == compact).map(|(_, probe)| *probe)
}

/// The arguments of a call of [`CHECK_LOGIN`].
fn credentials(expression: &str) -> Option<(String, String)> {
    let (user, rest) = binary(skip(expression, &[CHECK_LOGIN, "("])?)?;
    let (password, rest) = binary(skip(rest, &[","])?)?;
    skip(rest, &[")", "."])?.trim().is_empty().then_some((user, password))
}

/// What follows these tokens.
fn skip<'a>(text: &'a str, tokens: &[&str]) -> Option<&'a str> {
    tokens.iter().try_fold(text, |rest, token| rest.trim_start().strip_prefix(token))
}

/// Reads `list_to_binary("text")` or `<<"text">>`, and returns the rest too.
fn binary(text: &str) -> Option<(String, &str)> {
    let (literal, end) = match skip(text, &["list_to_binary", "(", "\""]) {
        Some(literal) => (literal, ")"),
        None => (skip(text, &["<<", "\""])?, ">>"),
    };

    let mut characters = literal.chars();
    let mut value = String::new();
    loop {
        match characters.next()? {
            '"' => return Some((value, skip(characters.as_str(), &[end])?)),
            // Other escapes stand for control characters. They are refused rather than misread.
            '\\' => value.push(characters.next().filter(|c| c.is_ascii_punctuation() && *c != '^')?),
            other => value.push(other),
        }
    }
}

/// A wrong password is a value, and no failure of the command.
async fn check_login(call: &Call, user: &str, password: &str) -> Result<String, Exit> {
    let arguments = [("user", user.into()), ("password", password.into()), ("expression", Value::Null)];
    let reply = call.call_with("authenticate_user", call.timeout, arguments).await;
    match reply.map_err(|failure| call.failed(&failure))?.refusal {
        None => Ok(format!("{{ok,{{user,<<{user:?}>>}}}}")),
        Some(refusal) if refusal.code == Code::AccessRefused => {
            Ok(format!("{{refused,<<{user:?}>>,\"invalid credentials\",[]}}"))
        }
        Some(refusal) => Err(call.refused(&refusal)),
    }
}

async fn evaluate(call: &Call, probe: Probe) -> Result<String, Exit> {
    let node = call.target.node.as_str();
    let is_running = ask(call, "is_running").await?["running"] == true;
    match probe {
        Probe::ReachedTargetSize => Ok(ask(call, "has_reached_target_cluster_size").await?["reached"].to_string()),
        Probe::IsRunning => Ok(is_running.to_string()),
        Probe::NodeName => Ok(atom(node)),
        Probe::IsHealthy if !is_running => Err(mismatch("{false,rabbit_app_booted_and_running}")),
        Probe::IsHealthy => {
            let reply = ask(call, "alarms").await?;
            let own = reply["alarms"].as_array().into_iter().flatten().filter(|alarm| alarm["node"] == node);
            let resources: Vec<&str> = own.filter_map(|alarm| alarm["resource"].as_str()).collect();
            if resources.is_empty() {
                Ok("rabbitmq_node_is_healthy".to_owned())
            } else {
                Err(mismatch(&format!("{{[{}],no_alarms}}", resources.join(","))))
            }
        }
    }
}

async fn ask(call: &Call, command: &str) -> Result<Value, Exit> {
    let reply = call.call(command, call.timeout).await.map_err(|failure| call.failed(&failure))?;
    reply.refusal.map_or(Ok(reply.value), |refusal| Err(call.refused(&refusal)))
}

fn mismatch(term: &str) -> Exit {
    complain!("Error:\n{{badmatch,{term}}}");
    Exit::Unavailable
}

/// A node's name as Erlang prints it.
fn atom(name: &str) -> String {
    let is_bare = name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '@');
    if is_bare { name.to_owned() } else { format!("'{name}'") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn white_space_does_not_matter_and_everything_else_does() {
        assert_eq!(recognise(" rabbit:is_running( node() ).\n"), Some(Probe::IsRunning));
        assert_eq!(recognise("rabbit:is_running(other@host)."), None);
        assert_eq!(recognise("node(), rabbit:stop()."), None);
    }

    #[test]
    fn a_name_is_quoted_where_erlang_quotes_it() {
        assert_eq!(atom("rabbit@mq1"), "rabbit@mq1");
        assert_eq!(atom("rabbit@mq-0.mq"), "'rabbit@mq-0.mq'");
    }

    #[test]
    fn a_password_keeps_its_spaces_and_quotes() {
        let call = format!(r#"{CHECK_LOGIN}( <<"ann">>, list_to_binary("a \"b\\).") )."#);
        assert_eq!(credentials(&call), Some(("ann".to_owned(), r#"a "b\)."#.to_owned())));
        assert_eq!(credentials(&format!("{call} rabbit:stop().")), None);
    }
}
