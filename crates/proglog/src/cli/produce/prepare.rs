//! Turns a record of the input into the one that is sent: chooses its partition, encodes it and adds the headers.

use lsfs_terminal::records::{Record, bad};
use proglog_schema::{Encoder, RecordPart, Warnings};
use proglog_wire::batch::{NewRecord, RecordHeader};

use super::ProduceArgs;
use crate::cli::schema::encoder;

pub(super) struct Preparer<'a> {
    args: &'a ProduceArgs,
    key_encoder: Option<Encoder>,
    value_encoder: Option<Encoder>,
    warnings: Warnings,
}

/// A record that is ready to be sent.
pub(super) struct Prepared<'a> {
    /// `None` leaves the choice to the producer.
    pub(super) partition: Option<usize>,
    pub(super) record: NewRecord<'a>,
    pub(super) now_ms: i64,
}

impl<'a> Preparer<'a> {
    /// Fetches the schemas, if the flags name any.
    pub(super) fn new(args: &'a ProduceArgs) -> anyhow::Result<Preparer<'a>> {
        let of_key = |subject| encoder(&args.server, subject, None, None, args.skip_rules);
        let of_value = |subject| {
            encoder(&args.server, subject, args.schema_version, args.message.as_deref(), args.skip_rules)
        };
        Ok(Preparer {
            args,
            key_encoder: args.key_schema.as_deref().map(of_key).transpose()?,
            value_encoder: args.schema.as_deref().map(of_value).transpose()?,
            warnings: Warnings::default(),
        })
    }

    /// Whether the schema of the values has arrays as records. [`Preparer::new`] reports a schema that cannot be had.
    pub(super) fn takes_arrays(args: &ProduceArgs) -> bool {
        let of_value = |subject| encoder(&args.server, subject, args.schema_version, None, true).ok();
        args.schema.as_deref().and_then(of_value).is_some_and(|encoder| encoder.takes_arrays())
    }

    /// Passes the prepared record to `consume`. It borrows from this call, which saves copying each record.
    pub(super) fn prepare(
        &mut self,
        record: Record<'_>,
        partitions: usize,
        consume: impl FnOnce(Prepared<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (args, now_ms) = (self.args, jiff::Timestamp::now().as_millisecond());
        let partition = match record.partition {
            _ if !args.keep_partitions => args.partition,
            Some(number) if number < partitions => Some(number),
            Some(number) => {
                return Err(bad(format!(
                    "topic {} has no partition {number}: add it with `lsfs topics alter`",
                    args.topic
                )));
            }
            None => return Err(bad("it names no partition for --keep-partitions")),
        };
        let warnings = &mut self.warnings;
        let encoded = self
            .value_encoder
            .as_ref()
            .zip(record.value)
            .map(|(it, json)| it.encode_with(json, args.input.gives_rows(), warnings));
        let encoded = encoded.transpose().map_err(bad)?;
        let key = record.key.or(args.key.as_deref().map(str::as_bytes));
        let encoded_key =
            self.key_encoder.as_ref().zip(key).map(|(it, key)| it.encode_key_with(key, warnings));
        let encoded_key = encoded_key.transpose().map_err(|reason| bad(format!("its key: {reason}")))?;
        for warning in warnings.take_new() {
            tracing::warn!("{warning}");
        }
        let stale = [
            encoded_key.as_ref().map(|_| RecordPart::Key.header()),
            encoded.as_ref().map(|_| RecordPart::Value.header()),
        ];
        let headers = record
            .headers
            .iter()
            .chain(&args.headers)
            .filter(|(name, _)| !stale.contains(&Some(name.as_bytes())));
        let headers = Vec::from_iter(
            headers.map(|(name, value)| RecordHeader { key: name.as_bytes(), value: value.as_deref() }),
        );
        let record = NewRecord {
            timestamp: record.timestamp.unwrap_or(now_ms),
            key: encoded_key.as_deref().or(key),
            value: encoded.as_deref().or(record.value),
            headers: &headers,
        };
        consume(Prepared { partition, record, now_ms })
    }
}
