//! `warren migrate mnesia`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::destination::{self, Destination};
use super::{Console, mapping};
use crate::definitions::defaults::{self, Origin};
use crate::definitions::{Definitions, Key, Transform, diff};
use crate::error::{Error, Result};
use crate::mnesia::{self, Directory, Tables, Unclear};
use crate::report::Report;
use crate::sync::Placement;
use crate::{Target, file};

#[derive(clap::Args)]
pub struct Options {
    /// The node's directory, which is only read. Of several members' directories, the last to stop is used
    #[arg(value_name = "DIR", required = true)]
    directories: Vec<PathBuf>,
    /// Accepts a member that was not the last to stop
    #[arg(long)]
    allow_stale: bool,
    /// What to do with a transaction whose outcome the node did not record
    #[arg(long, value_name = "ACTION", default_value = "abort")]
    unclear: Unclear,
    /// Writes the raw records to --out as JSON lines that lose nothing
    #[arg(long, conflicts_with_all = ["to", "dry_run", "obfuscate", "keep_cluster_id", "Transform"])]
    typed: bool,
    /// Declares the queues of RabbitMQ node OLD through Warren node NEW (NODE or NODE,HOST:PORT); may be repeated
    #[arg(long, value_name = "OLD=NEW", value_parser = mapping, requires = "to", conflicts_with = "out")]
    node_map: Vec<(String, String)>,
    #[command(flatten)]
    pub(super) destination: Destination,
    #[command(flatten)]
    transform: Transform,
}

impl Options {
    pub(super) fn check_outputs(&self) -> Result<()> {
        for (option, path) in [("--out", &self.destination.out), ("--report", &self.destination.report)] {
            let Some(path) = path.as_deref().filter(|path| *path != Path::new("-")) else { continue };
            let resolved = [path, file::parent(path)].map(Path::canonicalize);
            let mut sources = self.directories.iter().flat_map(|directory| directory.canonicalize());
            if sources.any(|source| resolved.iter().flatten().any(|path| path.starts_with(&source))) {
                return Err(Error::usage(option, "is inside the data directory, which is never written to"));
            }
        }
        Ok(())
    }

    pub(super) fn run(&self, target: &mut dyn Target, console: &mut Console<'_>, report: &mut Report) -> Result<()> {
        let tables = self.read(console, report)?;
        if let Some(path) = self.destination.out.as_ref().filter(|_| self.typed) {
            return destination::write(path, console, |out| mnesia::write_typed(tables, out, report));
        }
        let (definitions, homes) = mnesia::to_definitions(tables, report);
        let placement = self.placement(homes, report)?;
        let definitions = self.transform.apply(definitions, report)?;
        report.notices = defaults::notices(&definitions, Origin::RabbitMq3);
        self.destination.deliver(definitions, &placement, target, console, report)
    }

    fn read(&self, console: &mut Console<'_>, report: &mut Report) -> Result<Tables> {
        let mut members = self.directories.iter().map(|path| Directory::open(path)).collect::<Result<Vec<_>>>()?;
        members.sort_by_key(|member| member.outlived_by.as_ref().map_or(usize::MAX, Vec::len));
        let (last, others) = members.split_first().ok_or_else(|| Error::usage("DIR", "is required"))?;
        report.source = last.path.display().to_string();
        match &last.outlived_by {
            None => report.warn("this node may be stale: nodes_running_at_shutdown is missing or empty"),
            Some(nodes) if nodes.is_empty() => {}
            Some(nodes) if self.allow_stale => {
                report.warn(format!("this node may be stale: it stopped before {}", nodes.join(", ")));
            }
            Some(nodes) => return Err(Error::Stale(nodes.clone())),
        }
        if !others.is_empty() {
            self.compare(last, others, console)?;
        }
        mnesia::recover(last, self.unclear, report)
    }

    fn compare(&self, last: &Directory, others: &[Directory], console: &mut Console<'_>) -> Result<()> {
        let read = |member| -> Result<Definitions> {
            let unused = &mut Report::default();
            Ok(mnesia::to_definitions(mnesia::recover(member, self.unclear, unused)?, unused).0)
        };
        let newest = read(last)?;
        for other in others {
            let differences: Vec<_> = diff::all(&newest, &read(other)?).collect();
            console.note(&format!("{:?} differs from {:?} in {} objects", last.path, other.path, differences.len()));
            differences.iter().for_each(|line| console.note(&format!("  {line}")));
            if other.stopped_last() && !differences.is_empty() {
                return Err(Error::Diverged(last.path.clone(), other.path.clone()));
            }
        }
        Ok(())
    }

    fn placement(&self, homes: BTreeMap<Key, String>, report: &mut Report) -> Result<Placement> {
        let mut nodes = BTreeMap::new();
        for (old, new) in &self.node_map {
            if nodes.insert(old, new).is_some() {
                return Err(Error::usage("--node-map", format!("{old} is mapped twice")));
            }
            if !homes.values().any(|home| home == old) {
                report.warn(format!("--node-map: no queue was on {old}"));
            }
        }
        let placed = homes.into_iter().filter_map(|(queue, home)| Some((queue, nodes.get(&home).copied()?)));
        Ok(placed.map(|(queue, node)| (self.transform.rename(queue), node.clone())).collect())
    }
}
