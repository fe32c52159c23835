//! `list_vhost_limits` and `list_user_limits`. The limits of one virtual host or user are printed as a JSON object.
//! With `--global`, each virtual host or user is a row.

use serde_json::Value;

use super::Call;
use super::format::{self, Formatter};
use crate::process::exit::Exit;
use crate::process::output::print;

/// Whose limits a user's are, where none is named: the user that every cluster begins with.
const DEFAULT_USER: &str = "guest";

/// Whose limits a command lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    User,
    Vhost,
}

/// Asks and prints.
pub async fn list(call: &Call, owner: Owner) -> Exit {
    let of_users = owner == Owner::User;
    let global = call.flag("global");
    let one = match (of_users, call.text("user")) {
        (false, _) => call.globals.vhost.as_str(),
        (true, "") => DEFAULT_USER,
        (true, user) => user,
    };
    if !call.globals.quiet && !call.globals.silent && !call.formatter().is_for_programs() {
        match (of_users, global) {
            (true, true) => say!("Listing limits for all users ..."),
            (true, false) => say!("Listing limits for user \"{one}\" ..."),
            (false, true) => say!("Listing limits for all vhosts ..."),
            (false, false) => say!("Listing limits for vhost \"{one}\" ..."),
        }
    }
    let named = [("of", if global { Value::Null } else { Value::from(one) })];
    let reply = match call.call_with(call.command.name, call.timeout, named).await {
        Ok(reply) => reply,
        Err(failure) => return call.failed(&failure),
    };
    if let Some(refusal) = reply.refusal.as_ref().filter(|_| reply.rows.is_empty()) {
        return call.refused(refusal);
    }
    let exit = reply.refusal.as_ref().map_or(Exit::Ok, |refusal| call.complain_of(refusal));
    if global {
        let formatter = call.globals.formatter.unwrap_or(Formatter::Table);
        let columns = [if of_users { "user" } else { "vhost" }, "limits"].map(str::to_owned);
        let is_blank = reply.rows.is_empty() && formatter == Formatter::Table;
        print(&if is_blank { "\n".to_owned() } else { format::rows(formatter, &columns, &reply.rows, call.headers()) });
        return exit;
    }
    let limits = reply.rows.first().and_then(|row| row.get("limits")).and_then(Value::as_str);
    match (limits, of_users || call.formatter().is_for_programs()) {
        (Some(limits), _) => print(&format!("{limits}\n")),
        (None, true) => print("{}\n"),
        (None, false) => print("\n"),
    }
    exit
}
