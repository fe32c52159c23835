//! What bindings cost in memory: bytes that are allocated for them, without what the allocator adds.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};

use warren_metastore::machine::{Machine, Meta, Write};
use warren_metastore::projections::Projections;
use warren_metastore::records::{Binding, BindingNode, DestinationKind, Queue, Vhost};
use warren_proto::ids::{GroupId, Reference};

struct Counting;

static HELD: AtomicUsize = AtomicUsize::new(0);

// Passes everything on, and counts.
#[allow(unsafe_code, reason = "an allocator is unsafe by its nature")]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HELD.fetch_add(layout.size(), Ordering::Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        HELD.fetch_sub(layout.size(), Ordering::Relaxed);
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Store {
    machine: Machine,
    projections: Option<Projections>,
    index: u64,
}

impl Store {
    fn write(&mut self, write: &Write) {
        self.index += 1;
        let reference = Reference::new(self.index, 0);
        let meta = Meta { reference, ts_ms: 0, version: *Machine::VERSIONS.end() };
        let outcome = self.machine.apply(meta, &write.to_bytes(None));
        assert!(outcome.reply.is_ok(), "{:?}", outcome.reply);
        if let Some(projections) = &self.projections {
            projections.apply(&outcome.changes, self.machine.tree(), reference);
        }
    }

    /// Bytes that a binding takes where so many queues have so many each.
    fn of_a_binding(queues: usize, each: usize, projected: bool) -> usize {
        let projections = projected.then(Projections::new);
        let mut store = Store { machine: Machine::new(), projections, index: 0 };
        store.write(&Vhost::named("/").create(None));
        let name = |queue: usize| format!("telemetry-{queue:06}");
        for queue in 0..queues {
            let record = Queue {
                vhost: "/".into(),
                name: name(queue).as_str().into(),
                group: GroupId(queue as u64 + 1),
                ..Queue::default()
            };
            store.write(&record.create_or_get());
        }
        let before = HELD.load(Ordering::Relaxed);
        for (queue, key) in (0..queues).flat_map(|queue| (0..each).map(move |key| (queue, key))) {
            let key = format!("site.{queue:06}.sensor.{key:03}");
            let of = BindingNode {
                vhost: "/".into(),
                source: "amq.topic".into(),
                destination_kind: DestinationKind::Queue,
                destination: name(queue).as_str().into(),
                key: key.as_bytes().into(),
            };
            let binding = Binding::new(&of, &[]).unwrap();
            store.write(&binding.put());
        }
        (HELD.load(Ordering::Relaxed) - before) / (queues * each)
    }
}

#[test]
fn a_binding_takes_little_memory() {
    for (queues, each, most) in [(2_000, 10, 600), (20_000, 1, 1_700)] {
        let [tree, all] = [false, true].map(|projected| Store::of_a_binding(queues, each, projected));
        println!(
            "{queues} queues with {each} bindings: {tree} octets of each binding in the tree, {all} with projections"
        );
        assert!(all <= most);
    }
}
