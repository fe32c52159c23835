//! Not a test: tells who runs plain `cargo test` what that leaves out.

fn main() {
    let is_listing = std::env::args().any(|argument| argument == "--list");
    if !cfg!(feature = "tested") && !is_listing {
        println!("note: `cargo test` runs the tests of the product's crates, without fault injection.");
        println!("      `make test` adds the simulations, and the tests with real clusters and clients.\n");
    }
}
