//! The commands of a warm standby.

use serde_json::json;
use warren_broker::Broker;
use warren_management::Process;
use warren_management::standby::{self, State, Status};
use warren_management::wire::{DOCUMENT, Request};
use warren_standby::{Follow, Uncovered};

use super::response::{CommandResult, value};
use super::state::NodeState;
use super::{OPERATOR, invalid, operation_timeout};

const COVERED: &str =
    "That holds for streams, quorum queues and durable classic queues, except for those that a warning names.";
const COVER_QUEUES: &str = r#"  To copy their messages, give them a mirroring policy on the primary, or convert them to quorum queues:
    warren ctl set_policy -p VHOST mirrored PATTERN '{"ha-mode":"all"}' --apply-to classic_queues"#;

pub async fn follow(broker: &Broker, request: &Request) -> CommandResult {
    let mut urls = vec![request.text("url")?.to_owned()];
    urls.extend(request.list("more-urls"));
    let wanted = Follow { urls, vhosts: request.list("vhosts"), discard: request.flag("discard") };
    let warnings = warren_standby::follow(broker, OPERATOR, wanted).await?;
    value(json!({"warnings": warnings}))
}

pub async fn promote(state: &NodeState, request: &Request) -> CommandResult {
    let broker = state.broker()?;
    let is_planned = request.flag("planned");
    let own_url = request.optional("own-url").map(str::to_owned);
    if !request.list("vhosts").is_empty() {
        return Err(invalid("all followed virtual hosts are promoted together, so --vhost cannot be given"));
    }
    if (is_planned && request.flag("force")) || (!is_planned && own_url.is_some()) {
        return Err(invalid("--force is only for an unplanned promotion, and --own-url for a planned one"));
    }
    if !is_planned && request.flag("accept-uncovered") {
        return Err(invalid("--accept-uncovered is only for a planned promotion"));
    }
    if is_planned && request.flag("drill") {
        return Err(invalid("a drill cannot be --planned, because that would stop the primary"));
    }

    let promotion = if is_planned {
        let own_urls = Vec::from_iter(own_url.or_else(|| warren_standby::own_url(broker, &state.listeners())));
        let uncovered = if request.flag("accept-uncovered") { Uncovered::Accept } else { Uncovered::Refuse };
        // The promotion waits twice for the standby to catch up, each time for a third of the timeout. The last third
        // is for completing or cancelling the promotion.
        warren_standby::promote_planned(broker, OPERATOR, own_urls, uncovered, operation_timeout(request) / 3).await?
    } else if request.flag("drill") {
        warren_standby::promote_for_drill(broker, OPERATOR, request.flag("force")).await?
    } else {
        warren_standby::promote(broker, OPERATOR, request.flag("force")).await?
    };

    let text = match standby::timestamp(promotion.complete_ms) {
        Some(time) if promotion.is_planned => {
            format!("Promoted. Nothing is missing: the old primary had stopped by {time}.\n{COVERED}")
        }
        Some(time) => format!("Promoted. Nothing is missing up to {time}.\n{COVERED}"),
        None => "Promoted. There was no complete copy of another cluster, so this one serves what it has.".to_owned(),
    };
    value(json!({"text": text, "warnings": promotion.warnings, DOCUMENT: promotion.to_json()}))
}

pub fn status(broker: &Broker) -> CommandResult {
    let status = standby::status(broker)?;
    let mut lines = vec![format!("State: {}", <&str>::from(status.lag.state))];
    if status.lag.state == State::Primary {
        lines.extend(status.complete_until.iter().map(|time| format!("Promoted with nothing missing up to: {time}")));
    } else {
        describe_progress(&status, &mut lines);
        describe_uncovered(&status, &mut lines);
    }
    describe_links(&status, &mut lines);
    value(json!({"text": lines.join("\n"), DOCUMENT: status}))
}

fn describe_progress(status: &Status, lines: &mut Vec<String>) {
    lines.extend(status.lag.error.iter().map(|error| format!("Error: {error}")));
    lines.extend([
        format!("Upstream: {}", status.upstream.join(", ")),
        format!(
            "Virtual hosts: {}{}",
            status.vhosts.join(", "),
            if status.all_vhosts { " (and new ones)" } else { "" }
        ),
        format!("Nothing is missing up to: {}", status.complete_until.as_deref().unwrap_or("(no complete copy yet)")),
        format!("Lag: {:.1} s, {} bytes", status.lag.lag_seconds, status.lag.lag_bytes),
        format!("Queues and streams: {}", status.queue_count),
    ]);
    for behind in &status.behind {
        let queue = &behind.queue;
        lines.push(format!(
            "  * '{}' in vhost '{}': {}, {} bytes behind",
            queue.name, queue.vhost, behind.state, behind.lag_bytes
        ));
    }
}

fn describe_links(status: &Status, lines: &mut Vec<String>) {
    if status.drill {
        lines.push("This is a drill. End it with `warren standby follow URL --discard`.".to_owned());
    }
    if !status.remote_links.is_empty() {
        let heading =
            if status.drill { "Off during the drill" } else { "Links to other brokers, which --drill keeps off" };
        lines.push(format!("\n{heading}:"));
        lines.extend(status.remote_links.iter().map(|link| format!("  * {link}")));
    }
}

fn describe_uncovered(status: &Status, lines: &mut Vec<String>) {
    lines.push("\nNot covered:\n  * exclusive queues, and transient queues without mirrors".to_owned());
    let remedy = if status.all_vhosts {
        "one of the clusters has it as its own; delete it here if it has data, or else name it with --vhost"
    } else {
        "follow again with --vhost"
    };
    for vhost in &status.uncovered_vhosts {
        lines.push(format!("  * vhost '{vhost}': {remedy} to cover it"));
    }

    for queue in &status.uncovered_queues {
        lines.push(format!("  * the messages of classic queue '{}' in vhost '{}'", queue.name, queue.vhost));
    }
    let unnamed = status.uncovered_queue_count - status.uncovered_queues.len();
    if unnamed > 0 {
        lines.push(format!("  * and those of {unnamed} more"));
    }
    if status.uncovered_queue_count > 0 {
        lines.push(COVER_QUEUES.to_owned());
    }
}
