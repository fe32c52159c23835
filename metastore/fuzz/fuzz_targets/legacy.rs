//! Rows of the legacy store: refused, or tables that survive a copy, and a snapshot during their migration.

#![no_main]

use warren_metastore::legacy::{Row, Tables};
use warren_metastore::machine::{Machine, Meta};
use warren_metastore::migration::{Chunk, Command, Migration, Step};
use warren_proto::ids::Reference;

/// Takes a length byte and that many bytes.
fn field(input: &mut &[u8]) -> Option<Vec<u8>> {
    let length = *input.split_off_first()?;
    input.split_off(..usize::from(length)).map(<[u8]>::to_vec)
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = (Command::from_bytes(data), Migration::restore(data));

    let mut rest = data;
    let row = || Some(Row { key: field(&mut rest)?, value: Some(field(&mut rest)?).filter(|value| !value.is_empty()) });
    let rows: Vec<Row> = std::iter::from_fn(row).collect();
    let _ = rows.first().map(Row::table);
    let mut tables = Tables::default();
    let mut copy = Tables::default();
    if tables.load(&rows).is_err() {
        return;
    }
    copy.load(&tables.rows()).expect("what was written can be read");
    assert_eq!(copy.rows(), tables.rows());

    let mut migration = Migration::default();
    for (index, step) in (1..).zip([Step::Begin("a@h".into()), Step::Load(Chunk { number: 0, rows })]) {
        let meta = Meta { reference: Reference::new(index, 0), ts_ms: 0, version: *Machine::VERSIONS.end() };
        migration.apply(meta, Command { epoch: 1, step: Some(step) });
    }
    let written = migration.snapshot(&Machine::new());
    let (migration, machine) = Migration::restore(&written).expect("what was written can be read");
    assert_eq!(migration.snapshot(&machine), written);
});
