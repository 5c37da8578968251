//! Which records a topic may refuse. The server names only a batch, so `produce` sends those alone.

use std::ops::RangeInclusive;

use proglog_kafka::client::{Client, ClientError};
use proglog_kafka::protocol::ErrorCode;
use proglog_node::meta::Setting;
use proglog_wire::batch::{BATCH_HEADER_BYTES, BatchBuilder, Compression, NewRecord, Producer};

/// More than a batch, a record and a header take beside their contents.
const FRAME_BYTES: usize = 128;
const TOO_LARGE: &str = "it is too large for the topic";

pub(super) struct TopicLimits {
    needs_keys: bool,
    batch_bytes: usize,
    /// Limits only the records of compressed batches.
    record_bytes: usize,
    ahead_ms: RangeInclusive<i64>,
}

impl TopicLimits {
    pub(super) async fn of(client: &Client, topic: &str) -> TopicLimits {
        let number = async |name| client.setting(topic, name).await.unwrap_or(i64::MAX);
        let text = async |name| client.setting::<String>(topic, name).await.unwrap_or_default();
        let (policy, time_type, batch_bytes, record_bytes, before_ms, after_ms) = tokio::join!(
            text("cleanup.policy"),
            text("message.timestamp.type"),
            number("max.message.bytes"),
            number("max.decompressed.message.bytes"),
            number("message.timestamp.before.max.ms"),
            number("message.timestamp.after.max.ms"),
        );
        TopicLimits {
            needs_keys: policy.contains("compact"),
            batch_bytes: batch_bytes as usize,
            record_bytes: record_bytes as usize,
            ahead_ms: if time_type == "LogAppendTime" { i64::MIN..=i64::MAX } else { -before_ms..=after_ms },
        }
    }

    /// The limits of a topic with the default settings.
    pub(super) fn of_new_topic() -> TopicLimits {
        let number = |name| Setting::of(name).ok().and_then(|it| it.default.parse().ok()).unwrap_or(i64::MAX);
        TopicLimits {
            needs_keys: false,
            batch_bytes: number("max.message.bytes") as usize,
            record_bytes: number("max.decompressed.message.bytes") as usize,
            ahead_ms: -number("message.timestamp.before.max.ms")..=number("message.timestamp.after.max.ms"),
        }
    }

    /// Decides without the server whether the topic refuses a record.
    pub(super) fn check(
        &self,
        record: &NewRecord<'_>,
        now_ms: i64,
        compression: Compression,
    ) -> Result<(), &'static str> {
        match self.doubt_about(record, now_ms) {
            // The estimate of the size is an upper bound.
            Some(TOO_LARGE) if self.fits_alone(record, compression) => {
                let without_content =
                    NewRecord { key: Some(b""), timestamp: record.timestamp, ..NewRecord::default() };
                self.doubt_about(&without_content, now_ms).map_or(Ok(()), Err)
            }
            doubt => doubt.map_or(Ok(()), Err),
        }
    }

    fn fits_alone(&self, record: &NewRecord<'_>, compression: Compression) -> bool {
        let batch_bytes = |compression| {
            let mut batch = BatchBuilder::new(compression, usize::MAX);
            batch.push(record).ok()?;
            batch.finish(Producer::NONE).map(<[u8]>::len)
        };
        batch_bytes(compression).zip(batch_bytes(Compression::None)).is_some_and(|(sent, plain)| {
            // A batch is sent uncompressed unless compression shortens it.
            sent <= self.batch_bytes && (sent == plain || plain - BATCH_HEADER_BYTES <= self.record_bytes)
        })
    }

    pub(super) fn doubt_about(&self, record: &NewRecord<'_>, now_ms: i64) -> Option<&'static str> {
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let headers: usize =
            record.headers.iter().map(|header| FRAME_BYTES + header.key.len() + length(header.value)).sum();
        if self.needs_keys && record.key.is_none() {
            Some("it has no key, which a compacted topic needs")
        } else if FRAME_BYTES + length(record.key) + length(record.value) + headers
            > self.batch_bytes.min(self.record_bytes)
        {
            Some(TOO_LARGE)
        } else {
            // -1 is Kafka's word for no timestamp.
            (record.timestamp != -1 && !self.ahead_ms.contains(&record.timestamp.saturating_sub(now_ms)))
                .then_some("its timestamp is too far from now")
        }
    }
}

pub(super) fn is_about_record(error: &ClientError) -> bool {
    const CODES: [ErrorCode; 3] =
        [ErrorCode::INVALID_RECORD, ErrorCode::INVALID_TIMESTAMP, ErrorCode::MESSAGE_TOO_LARGE];
    match error {
        ClientError::Refused { code, .. } => CODES.contains(&ErrorCode(*code)),
        other => matches!(other, ClientError::TooLarge(_)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_without_a_timestamp_needs_no_batch_of_its_own() {
        let limits =
            TopicLimits { needs_keys: false, batch_bytes: 1000, record_bytes: 1000, ahead_ms: -10..=10 };
        let is_alone =
            |timestamp| limits.doubt_about(&NewRecord { timestamp, ..NewRecord::default() }, 100).is_some();
        assert_eq!([-1, 89, 90, 110, 111].map(is_alone), [false, true, false, false, true]);
    }
}
