//! Which records a topic may refuse. The server names only a batch, so `produce` sends those alone.

use std::ops::RangeInclusive;

use proglog_kafka::client::{Client, ClientError};
use proglog_kafka::protocol::ErrorCode;
use proglog_wire::batch::NewRecord;

/// More than a batch, a record and a header take beside their contents.
const FRAME_BYTES: usize = 128;

pub(super) struct TopicLimits {
    needs_keys: bool,
    bytes: usize,
    ahead_ms: RangeInclusive<i64>,
}

impl TopicLimits {
    pub(super) async fn of(client: &Client, topic: &str) -> TopicLimits {
        let number = async |name| client.setting(topic, name).await.unwrap_or(i64::MAX);
        TopicLimits {
            needs_keys: client
                .setting(topic, "cleanup.policy")
                .await
                .is_some_and(|policy: String| policy.contains("compact")),
            bytes: number("max.message.bytes").await.min(number("max.decompressed.message.bytes").await)
                as usize,
            ahead_ms: -number("message.timestamp.before.max.ms").await
                ..=number("message.timestamp.after.max.ms").await,
        }
    }

    pub(super) fn doubt_about(&self, record: &NewRecord<'_>, now_ms: i64) -> Option<&'static str> {
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let headers: usize =
            record.headers.iter().map(|header| FRAME_BYTES + header.key.len() + length(header.value)).sum();
        if self.needs_keys && record.key.is_none() {
            Some("it has no key, which a compacted topic needs")
        } else if FRAME_BYTES + length(record.key) + length(record.value) + headers > self.bytes {
            Some("it is too large for the topic")
        } else {
            (!self.ahead_ms.contains(&record.timestamp.saturating_sub(now_ms)))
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
