//! Random identifiers.

/// A random number that is not zero.
pub fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    loop {
        if getrandom::fill(&mut bytes).is_err() {
            // No entropy source: time and address-space layout are the best that is left.
            let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
            let here = std::ptr::from_ref(&bytes) as usize as u64;
            bytes = (now.as_nanos() as u64 ^ here.rotate_left(32)).to_le_bytes();
        }
        let n = u64::from_le_bytes(bytes);
        if n != 0 {
            return n;
        }
    }
}
