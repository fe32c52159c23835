//! A PROXY protocol header is read to its last byte and no further.

#![no_main]

#[allow(dead_code)]
#[path = "../../net/src/proxy.rs"]
mod proxy;

use futures_util::FutureExt;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let read = |input: &mut &[u8]| proxy::read_header(input).now_or_never().expect("a slice is always ready").ok();
    let mut rest = data;
    if let Some(addresses) = read(&mut rest) {
        let header = &data[..data.len() - rest.len()];
        assert_eq!(read(&mut &*header), Some(addresses));
        assert_eq!(read(&mut &header[..header.len() - 1]), None);
    }
});
