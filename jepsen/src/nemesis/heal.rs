//! The end of all faults.

use std::io;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::field::Field;
use super::{clock, member, relocation};
use crate::cluster::Node;
use crate::run::stalls::Limit;
use crate::workload::Broken;

/// Pause between two looks at a node that is to come back.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node that ended instead of coming back is started again after this time.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn heal(field: &Field) -> Result<(), Broken> {
    let began = Instant::now();
    let deadline = began + Duration::from_secs(field.context.options.recovery_limit);
    let mut limit = Limit::for_recovery(&field.context);
    let probed = field.clear_links().await.map_err(Broken::Heal)?;
    if let Some(wrong) = probed.wrong {
        return Err(Broken::NetworkNotHealed { wrong });
    }
    for node in &field.context.cluster.nodes {
        mend(node).await.map_err(Broken::Heal)?;
    }
    let unfinished = member::finish(field, deadline).await;
    for index in field.context.cluster.members() {
        field.node(index).start().map_err(Broken::Heal)?;
    }
    let unfinished = unfinished.or(relocation::finish(field, deadline).await);
    let missing = wait_for_all(field, &mut limit).await.map_err(Broken::Heal)?;
    let line = json!({
        "action": "heal", "probes": probed.matrix, "took_ms": began.elapsed().as_millis() as u64,
        "not_ready": missing, "unfinished": unfinished, "time": field.context.recorder.now(),
    });
    field.journal.write(&line).map_err(Broken::Heal)?;
    let is_stalled = !missing.is_empty() && limit.is_stalled();
    field.context.note("healed", json!({"not_ready": missing, "unfinished": unfinished, "stalled": is_stalled}));
    Ok(())
}

/// Lifts what a fault that was broken off may have left: the process goes on, the disk works, the clock is right.
async fn mend(node: &Node) -> io::Result<()> {
    let disk = &node.disk;
    disk.thaw().await?;
    disk.release().await?;
    disk.set_fault(None).await?;
    clock::set_right(node)?;
    if node.is_running() {
        node.resume();
        return Ok(());
    }
    let directory = disk.directory();
    let writable = std::fs::create_dir_all(directory).and_then(|()| std::fs::write(directory.join("probe"), "x"));
    match writable {
        Ok(()) => std::fs::remove_file(directory.join("probe")),
        // It lost its power, and did not get it back.
        Err(_) => disk.power_on().await,
    }
}

/// Waits until all members serve clients; the names of those that do not.
async fn wait_for_all(field: &Field, limit: &mut Limit<'_>) -> io::Result<Vec<String>> {
    let mut started = Instant::now();
    loop {
        let mut missing = Vec::new();
        for index in field.context.cluster.members() {
            let node = field.node(index);
            if !node.responds().await {
                missing.push(node.name().to_owned());
            }
            if !node.is_running() && started.elapsed() > RETRY_INTERVAL {
                started = Instant::now();
                node.start()?;
            }
        }
        if missing.is_empty() || limit.has_passed().await {
            return Ok(missing);
        }
        sleep(POLL_INTERVAL).await;
    }
}
