//! What a consumer asks of a stream.

use warren_cluster::metadata::now_ms;
use warren_error::{BrokerError, Precondition};
use warren_proto::amqp10::filter::Filter;
use warren_proto::stream::{ChunkFilter, OffsetSpec};
use warren_proto::table::{FieldTable, FieldValue};

/// Where a consumer starts, and which messages it wants.
#[derive(Debug, Clone, Default)]
pub struct ReadOptions {
    /// Where it starts.
    pub offset: OffsetSpec,
    /// Skips whole chunks.
    pub chunks: ChunkFilter,
    /// A message must match all of them.
    pub filters: Vec<Filter>,
}

impl ReadOptions {
    /// Reads the encoded arguments of `basic.consume`. Fails with `PreconditionFailed` for an invalid value.
    pub fn from_arguments(arguments: &[u8]) -> Result<Self, BrokerError> {
        let mut options = ReadOptions::default();
        for (name, value) in FieldTable::decode_bare(arguments).unwrap_or_default().iter() {
            let expected = |what: &str| {
                BrokerError::from(Precondition::InvalidConsumerArgument {
                    argument: name.to_string(),
                    expected: what.to_string(),
                })
            };
            match name {
                "x-stream-offset" => {
                    options.offset = offset(value)
                        .ok_or_else(|| expected("first, last, next, an offset, a timestamp or an age such as 1h"))?;
                }
                "x-stream-filter" => {
                    let values = value.as_array().unwrap_or(std::slice::from_ref(value));
                    let texts: Option<_> = values.iter().map(|value| value.as_str().map(str::to_owned)).collect();
                    options.chunks.values = texts.ok_or_else(|| expected("a string or an array of strings"))?;
                }
                "x-stream-match-unfiltered" => {
                    options.chunks.match_unfiltered = value.as_bool().ok_or_else(|| expected("a boolean"))?
                }
                _ => {}
            }
        }
        Ok(options)
    }
}

fn offset(value: &FieldValue) -> Option<OffsetSpec> {
    match value {
        FieldValue::Timestamp(seconds) => Some(OffsetSpec::Timestamp(seconds.saturating_mul(1000))),
        FieldValue::LongStr(_) => OffsetSpec::parse(value.as_str()?, now_ms()),
        _ => Some(OffsetSpec::Offset(value.as_int()?.max(0) as u64)),
    }
}
