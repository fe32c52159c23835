use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::Fixture;
use crate::erlang::{DecodeError, Term, decode, dets, disk_log, encode};

fn term() -> impl Strategy<Value = Term> {
    let leaf = prop_oneof![
        (-i128::MAX..i128::MAX, 0..128).prop_map(|(number, shift)| Term::Int(number >> shift)),
        proptest::num::f64::NORMAL.prop_map(|number| Term::Float(number.to_bits())),
        ".{0,8}".prop_map(|name| Term::atom(&name)),
        any::<[u32; 3]>().prop_map(|numbers| Term::Pid("a@b".into(), numbers)),
        vec(any::<u8>(), 0..9).prop_map(Term::Binary),
    ];
    leaf.prop_recursive(4, 32, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Term::Tuple),
            vec(inner.clone(), 0..4).prop_map(Term::List),
            vec(inner.clone(), 1..4).prop_map(|items| Term::Improper(items.into(), Box::new(Term::Int(1)))),
            btree_map(inner.clone(), inner, 0..4).prop_map(|pairs| Term::Map(pairs.into_iter().collect())),
        ]
    })
}

proptest! {
    #[test]
    fn terms_round_trip_and_no_prefix_decodes(term in term(), cut: prop::sample::Index) {
        let bytes = encode(&term);
        prop_assert_eq!(decode(&bytes), Ok((term, 0)));
        prop_assert_eq!(decode(&bytes[..cut.index(bytes.len())]), Err(DecodeError::Malformed));
    }
}

fn decoded(body: &[u8]) -> Result<(Term, usize), DecodeError> {
    decode(&[&[131], body].concat())
}

fn compressed(body: &[u8]) -> Vec<u8> {
    [&[80], &(body.len() as u32).to_be_bytes()[..], &miniz_oxide::deflate::compress_to_vec_zlib(body, 6)].concat()
}

#[test]
fn every_encoding_of_a_value_gives_the_same_term() {
    for atom in [&b"d\0\x01\xe9"[..], b"s\x01\xe9", b"v\0\x02\xc3\xa9", b"w\x02\xc3\xa9", &compressed(b"s\x01\xe9")] {
        assert_eq!(decoded(atom), Ok((Term::atom("é"), 0)));
    }
    for number in [&b"b\xff\xff\xff\0"[..], b"n\x02\x01\0\x01", b"o\0\0\0\x02\x01\0\x01"] {
        assert_eq!(decoded(number), Ok((Term::Int(-256), 0)));
    }
    assert_eq!(decoded(b"k\0\x01\x07"), Ok((Term::List(vec![Term::Int(7)]), 0)));
    assert_eq!(decoded(b"c1.50000000000000000000e+00\0\0\0\0\0"), Ok((Term::Float(1.5_f64.to_bits()), 0)));
    assert_eq!(decoded(b"gs\x01n\0\0\0\x01\0\0\0\x02\x03"), Ok((Term::Pid("n".into(), [1, 2, 3]), 0)));
}

#[test]
fn terms_without_meaning_for_definitions_keep_their_bytes() {
    let heads: [(&[u8], usize); 11] = [
        (b"M\0\0\0\x02", 3),
        (b"fs\x01n", 5),
        (b"Ys\x01n", 8),
        (b"xs\x01n", 12),
        (b"es\x01n", 5),
        (b"r\0\x03s\x01n", 13),
        (b"Z\0\x03s\x01n", 16),
        (b"p\0\0\0\x30", 44),
        (b"qs\x01ms\x01fa", 1),
        (b"u\0\0\0\0gs\x01n123456789s\x01ma1a", 1),
        (b"n\x20\0", 32),
    ];
    for (head, rest) in heads {
        let body = [head, &vec![1; rest]].concat();
        assert_eq!(decoded(&body), Ok((Term::Opaque(body), 0)));
    }
}

#[test]
fn oversized_counts_depth_and_inflation_are_errors() {
    let mut bodies: Vec<_> = b"ilmotMpu".iter().map(|tag| vec![*tag, 255, 255, 255, 255, 106]).collect();
    bodies.push([b"h\x01".repeat(100_000), vec![106]].concat());
    bodies.push(b"X".repeat(100_000));
    bodies.push(compressed(&encode(&Term::Binary(vec![0; 1 << 20]))[1..]));
    bodies.extend([vec![68, 0], vec![82, 0]]);
    for body in bodies {
        assert_eq!(decoded(&body), Err(DecodeError::Malformed), "tag {}", body[0]);
    }
}

#[test]
fn a_log_loses_only_its_corrupt_parts() {
    let [small, large] = [3, 70_000].map(|size| disk_log::item(&Term::Binary(vec![7; size])));
    let scan = |parts: &[&[u8]]| {
        let mut items = 0;
        let lost = disk_log::scan(&parts.concat(), |_| items += 1).unwrap();
        (items, lost)
    };
    let open = &disk_log::OPEN;
    assert_eq!(scan(&[open, &small, &large, &small]), (3, 0));
    assert_eq!(scan(&[open, &small, b"noise", &large, &[0; 100_000]]), (2, 100_005));
    assert_eq!(scan(&[open, &small, &large[..500]]), (1, 500));
    assert_eq!(scan(&[open, &small[..8], &[0], &small[9..], &small]), (1, small.len()));
    assert_eq!(scan(&[open, &large[..8], &[0; 16], &large[24..], &small]), (1, large.len()));
    assert_eq!(scan(&[&[0; 8], &small]), (0, 8 + small.len()));
}

#[test]
fn searching_a_schema_with_a_corrupt_header_finds_the_same_tables() {
    let objects = |file: &[u8], index_corrupt| {
        let mut objects = Vec::new();
        assert_eq!(dets::scan(file, |object| objects.push(object)), dets::Repair { index_corrupt, lost_bytes: 0 });
        objects.sort();
        objects
    };
    let mut file = Fixture::new("3.10-restarted").read("mnesia/schema.DAT");
    let intact = objects(&file, false);
    assert!(intact.len() > 20);
    file[25] ^= 1;
    assert_eq!(objects(&file, true), intact);
}
