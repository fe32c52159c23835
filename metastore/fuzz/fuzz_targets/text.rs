//! PCRE patterns, paths and patterns of the tree, and exports. What is imported makes a sound tree.

#![no_main]

use warren_metastore::machine::{Machine, Meta};
use warren_metastore::tree::{Path, Pattern};
use warren_metastore::{export, pcre};
use warren_proto::ids::Reference;

libfuzzer_sys::fuzz_target!(|text: &str| {
    pcre::translate(text);

    let root = Path::new(Vec::new());
    let _ = Pattern::parse(text, &root.clone().into()).map(|pattern| pattern.to_string());
    if let Ok(path) = Path::parse(text, &root) {
        assert_eq!(Path::parse(&path.to_string(), &root), Ok(path));
    }

    let _ = export::import(text.lines());
    let head = format!(r#"{{"format":"warren-metadata","version":1,"nodes":{}}}"#, text.lines().count());
    let Ok(writes) = export::import([&*head].into_iter().chain(text.lines())) else { return };
    let mut machine = Machine::new();
    for (index, write) in (1..).zip(writes) {
        let meta = Meta { reference: Reference::new(index, 0), ts_ms: 0, version: *Machine::VERSIONS.end() };
        machine.apply(meta, &write.to_bytes(None));
    }
    machine.check_invariants().expect("an imported tree is sound");
});
