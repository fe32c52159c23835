//! A canonical encoder of the external term format.

use super::Term;
use super::decode::tag;

/// Encodes a term. Equal terms give equal bytes, so the result serves as a compact table key.
pub fn encode(term: &Term) -> Vec<u8> {
    let mut out = vec![tag::VERSION];
    put(term, &mut out);
    out
}

fn put(term: &Term, out: &mut Vec<u8>) {
    match term {
        Term::Int(number @ 0..=255) => out.extend([tag::SMALL_INTEGER, *number as u8]),
        Term::Int(number) => {
            let magnitude = number.unsigned_abs();
            let digits = magnitude.ilog2() as usize / 8 + 1;
            out.extend([tag::SMALL_BIG, digits as u8, u8::from(*number < 0)]);
            out.extend(&magnitude.to_le_bytes()[..digits]);
        }
        Term::Float(bits) => {
            out.push(tag::NEW_FLOAT);
            out.extend(bits.to_be_bytes());
        }
        Term::Atom(name) => put_atom(name, out),
        Term::Pid(node, numbers) => {
            out.push(tag::NEW_PID);
            put_atom(node, out);
            out.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
        }
        Term::Tuple(items) => {
            put_header(tag::LARGE_TUPLE, items.len(), out);
            items.iter().for_each(|item| put(item, out));
        }
        Term::Map(pairs) => {
            put_header(tag::MAP, pairs.len(), out);
            pairs.iter().flat_map(|(key, value)| [key, value]).for_each(|item| put(item, out));
        }
        Term::List(items) => {
            if !items.is_empty() {
                put_header(tag::LIST, items.len(), out);
                items.iter().for_each(|item| put(item, out));
            }
            out.push(tag::NIL);
        }
        Term::Improper(items, tail) => {
            put_header(tag::LIST, items.len(), out);
            items.iter().chain([&**tail]).for_each(|item| put(item, out));
        }
        Term::Binary(bytes) => {
            put_header(tag::BINARY, bytes.len(), out);
            out.extend(bytes);
        }
        Term::Opaque(bytes) => out.extend(bytes),
    }
}

fn put_header(tag: u8, count: usize, out: &mut Vec<u8>) {
    out.push(tag);
    out.extend((count as u32).to_be_bytes());
}

fn put_atom(name: &str, out: &mut Vec<u8>) {
    out.push(tag::ATOM_UTF8);
    out.extend((name.len() as u16).to_be_bytes());
    out.extend(name.as_bytes());
}
