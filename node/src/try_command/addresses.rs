//! The environment variables through which a command finds the nodes.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::local_cluster::{Directory, Layout};

/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The default user and its virtual host.
pub struct Login {
    pub user: String,
    pub password: String,
    pub vhost: String,
}

impl Default for Login {
    fn default() -> Self {
        Login { user: "guest".to_owned(), password: "guest".to_owned(), vhost: "/".to_owned() }
    }
}

/// Each protocol has a variable such as `AMQP_URL` for the first node, and `AMQP_URLS` with those of all nodes.
pub fn variables(layouts: &[Layout], login: &Login, directory: &Directory) -> BTreeMap<String, String> {
    let mut lists: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (name, url) in layouts.iter().flat_map(|layout| urls(layout, login)) {
        lists.entry(name).or_default().push(url);
    }

    let mut variables = BTreeMap::new();
    for (name, urls) in lists {
        variables.insert(format!("{name}S"), urls.join(","));
        variables.insert(name.to_owned(), urls[0].clone());
    }
    variables.insert("WARREN_DATA_DIR".to_owned(), directory.data().display().to_string());
    variables.insert("WARREN_NODENAME".to_owned(), "w1@localhost".to_owned());
    variables
}

fn urls(layout: &Layout, login: &Login) -> Vec<(&'static str, String)> {
    let escape = |text: &str| utf8_percent_encode(text, ESCAPED).to_string();
    let user = format!("{}:{}@", escape(&login.user), escape(&login.password));
    // Libraries disagree on `/` and `/%2F`, but all take a URL without a path for the virtual host `/`.
    let vhost = if login.vhost == "/" { String::new() } else { format!("/{}", escape(&login.vhost)) };

    let mut urls = vec![
        ("AMQP_URL", format!("amqp://{user}127.0.0.1:{}{vhost}", layout.amqp)),
        ("MANAGEMENT_URL", format!("http://{user}127.0.0.1:{}", layout.http)),
        ("PROMETHEUS_URL", format!("http://127.0.0.1:{}/metrics", layout.metrics)),
    ];
    for (listener, port) in layout.frontend_ports() {
        // Over a WebSocket, the protocol inside logs in.
        let user = if listener.scheme == "ws" { "" } else { user.as_str() };
        urls.push((listener.variable, format!("{}://{user}127.0.0.1:{port}{}", listener.scheme, listener.path)));
    }
    urls
}
