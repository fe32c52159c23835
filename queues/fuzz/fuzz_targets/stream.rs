//! A stream's snapshot and log of arbitrary bytes: its chunks can be read, and it comes back from a snapshot as it was.

#![no_main]

use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::MachineVersion;
use warren_proto::stream::Chunk;
use warren_queues::quorum::LATEST;
use warren_queues::stream::{Effect, Stream};

const VERSION: MachineVersion = MachineVersion(1);

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [length, rest @ ..] = data else { return };
    let (state, mut rest) = rest.split_at(usize::from(*length).min(rest.len()));
    let mut stream = Stream::decode(state).unwrap_or_default();
    let mut batch = BatchBuilder::new(VERSION);
    let mut now_ms = 0;
    // Each command: the time after it, its length and its bytes. Without a pause the log entry goes on.
    while let [pause, length, more @ ..] = rest {
        let command;
        (command, rest) = more.split_at(usize::from(*length).min(more.len()));
        batch.push(VERSION, |out| out.extend_from_slice(command)).expect("the version is in force");
        if *pause == 0 {
            continue;
        }
        now_ms += u64::from(*pause);
        for effect in stream.apply(&Batch::parse(batch.finish(now_ms)).expect("a batch can be read"), 1, LATEST) {
            if let Effect::Write { chunk, .. } = effect {
                assert_eq!(Chunk::split_from(&mut chunk.stored().clone()), Ok(chunk));
            }
        }
    }
    // A state that starts at the limit of its size may have grown beyond it.
    let written = stream.encode();
    if let Ok(again) = Stream::decode(&written) {
        assert_eq!(again.encode(), written);
    }
});
