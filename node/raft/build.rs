//! Generates the tonic services of the peer port; their messages are `warren-proto`'s.

use std::env;
use std::error::Error;

// Reading this variable makes cargo rebuild the script for each clone that shares the target directory. See
// `.cargo/config.toml`.
const _: Option<&str> = option_env!("WARREN_CLONE");

const PROTOS: &str = "../../proto/peer";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={PROTOS}");
    let descriptors = protox::compile([format!("{PROTOS}/peer.proto")], [PROTOS])?;
    tonic_prost_build::configure()
        .extern_path(".warren.peer", "::warren_proto::peer")
        .codec_path("crate::transport::wire::PeerCodec")
        .build_transport(false)
        .compile_fds(descriptors)?;
    if env::var_os("CARGO_FEATURE_TEST_SERVICE").is_some() {
        let descriptors = protox::compile([format!("{PROTOS}/test.proto")], [PROTOS])?;
        tonic_prost_build::configure()
            .extern_path(".warren.test.v1", "::warren_proto::test_service")
            .build_client(false)
            .compile_fds(descriptors)?;
    }
    Ok(())
}
