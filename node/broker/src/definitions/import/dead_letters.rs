//! Imports the queues and bindings of a document that dead letters may need as soon as a [`Step`] is taken.

use std::collections::{BTreeSet, HashMap};

use serde_json::Value;
use warren_metastore::projections::View;
use warren_metastore::records::{Binding, DestinationKind};

use super::step::Step;
use super::target::Target;
use super::{Failure, ImportError, Run, named_binding, named_queue, vhost_of};
use crate::definitions::document::{self, Document};

/// Some of a document's queues and bindings, in the document's order.
pub(super) struct Topology<'a> {
    pub queues: Vec<&'a document::Queue>,
    pub bindings: Vec<&'a document::Binding>,
}

impl Run<'_> {
    /// Returns what the dead letters of the `steps` may pass or reach, and all the rest. The document's exchanges must
    /// have been imported.
    pub(super) fn split_off_routes<'a>(&self, document: &'a Document, steps: &[Step]) -> (Topology<'a>, Topology<'a>) {
        let view = self.target.metadata.projections().load();
        let passed_in = |step: &Step| {
            let first = self.target.node.map(|node| step.dead_letter_exchanges(node)).unwrap_or_default();
            follow_exchanges(first, &view, document, step)
        };
        let passed: HashMap<&str, BTreeSet<String>> =
            steps.iter().map(|step| (step.policies().0, passed_in(step))).collect();
        let is_passed = |vhost: &Option<String>, exchange: &str| {
            passed.get(vhost_of(vhost)).is_some_and(|names| names.contains(exchange))
        };

        let (bindings, other_bindings): (Vec<_>, Vec<_>) =
            document.bindings.iter().partition(|of| is_passed(&of.vhost, &of.source));
        let targets: BTreeSet<_> = bindings.iter().map(|of| (vhost_of(&of.vhost), of.destination.as_str())).collect();
        // The default exchange reaches every queue.
        let is_reached =
            |of: &&document::Queue| is_passed(&of.vhost, "") || targets.contains(&(vhost_of(&of.vhost), &of.name));
        let (queues, other_queues) = document.queues.iter().partition(is_reached);
        (Topology { queues, bindings }, Topology { queues: other_queues, bindings: other_bindings })
    }

    /// Imports the routes of dead letters, and takes the steps. If a step changes the policies for a queue on a route,
    /// that queue and its bindings are needed after the step, and must take no messages before it. So they become part
    /// of the step.
    pub(super) async fn take_with_routes(&self, mut steps: Vec<Step>, routes: Topology<'_>) -> Result<(), ImportError> {
        if steps.is_empty() {
            return Ok(());
        }
        let view = self.target.metadata.projections().load();
        let step_of = |steps: &[Step], vhost: &Option<String>, queue: &str| {
            steps.iter().position(|step| step.concerns(vhost_of(vhost), queue, &view))
        };

        let mut earlier = Vec::new();
        for of in routes.queues {
            let Some(step) = step_of(&steps, &of.vhost, &of.name).map(|index| &mut steps[index]) else {
                earlier.push(of);
                continue;
            };
            let prepared =
                self.queue(of, Some(step.policies().1)).map_err(|why| Failure::from(why).of(named_queue(of)))?;
            step.objects.extend(prepared.map(|(write, _)| write));
            self.count.add(1);
        }
        self.queues(&earlier, &steps).await?;

        // A binding is checked against its queue, so prepare it in a copy of the metadata that has the steps' queues.
        let metadata = self.target.metadata.fork();
        for write in steps.iter().flat_map(|step| &step.objects) {
            metadata.write(write.clone()).await.map_err(|why| Failure::from(why).of("a new queue".to_owned()))?;
        }
        let with_queues = Run::new(Target { metadata: &metadata, ..self.target }, self.actor, self.count, self.mode);

        let mut earlier = Vec::new();
        for of in routes.bindings {
            let index = step_of(&steps, &of.vhost, &of.destination).filter(|_| of.destination_type == "queue");
            let Some(index) = index else {
                earlier.push(of);
                continue;
            };
            let prepared = with_queues.binding(of).map_err(|why| Failure::from(why).of(named_binding(of)))?;
            steps[index].objects.extend(prepared.map(|(write, _)| write));
            self.count.add(1);
        }
        self.notices.lock().append(with_queues.notices.into_inner());
        self.skipped.lock().append(with_queues.skipped.into_inner());
        self.bindings(&earlier).await?;

        for step in steps {
            self.take(step).await?;
        }
        Ok(())
    }
}

/// The `first` exchanges, and all that a message can reach from them once the document is imported.
fn follow_exchanges(first: BTreeSet<String>, view: &View, document: &Document, step: &Step) -> BTreeSet<String> {
    let (vhost, policies) = step.policies();
    let mut open = Vec::from_iter(first);
    if open.is_empty() {
        return BTreeSet::new();
    }
    let mut coming: HashMap<&str, Vec<&str>> = HashMap::new();
    for of in document.bindings.iter().filter(|of| of.destination_type == "exchange" && vhost_of(&of.vhost) == vhost) {
        coming.entry(&of.source).or_default().push(&of.destination);
    }

    let mut passed = BTreeSet::new();
    while let Some(name) = open.pop() {
        if !passed.insert(name.clone()) {
            continue;
        }
        let existing = Binding::first_from(view.tree(), vhost, &name, usize::MAX);
        let onward = existing.iter().filter(|binding| binding.destination_kind == DestinationKind::Exchange);
        open.extend(onward.map(|binding| binding.destination.to_string()));
        open.extend(coming.get(name.as_str()).into_iter().flatten().map(|next| (*next).to_owned()));

        // The step may change the alternate exchange, so follow both the old one and the new one.
        let exchange = view.vhost(vhost).and_then(|vhost| vhost.exchange(&name));
        open.extend(exchange.and_then(|exchange| exchange.alternate_exchange().map(ToString::to_string)));
        let applied = policies.of_exchange(&name);
        let alternate = applied.definition().and_then(|definition| definition.get("alternate-exchange"));
        open.extend(alternate.and_then(Value::as_str).map(str::to_owned));
    }
    passed
}
