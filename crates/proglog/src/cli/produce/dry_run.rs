//! `produce --dry-run`: checks each record against the schemas and the topic's settings, and creates nothing.

use anyhow::ensure;
use lsfs_terminal::input::{Input, Readiness, Wait};
use lsfs_terminal::records::{Record, Sources, Target, bad};
use lsfs_terminal::stop::StopRequest;
use lsfs_terminal::summary::Stopwatch;
use proglog_kafka::client::{ClientError, Start};
use tokio::runtime::Runtime;

use super::prepare::{Prepared, Preparer};
use super::{ProduceArgs, read_all};
use crate::cli::exit::No;
use crate::cli::topic_limits::TopicLimits;
use crate::cli::unless_stopped;

struct DryRun<'a> {
    args: &'a ProduceArgs,
    stop: &'a StopRequest,
    preparer: Preparer<'a>,
    limits: TopicLimits,
    partitions: usize,
    bytes: u64,
}

pub(super) fn run(
    args: &ProduceArgs,
    sources: &Sources<'_>,
    stop: &StopRequest,
    runtime: &Runtime,
) -> anyhow::Result<()> {
    let (preparer, (limits, partitions)) = runtime.block_on(unless_stopped(stop, async {
        let topic = describe_topic(args).await?;
        Ok((Preparer::new(args)?, topic))
    }))?;
    if let Some(number) = args.partition {
        ensure!(number < partitions, No(format!("topic {} has no partition {number}", args.topic)));
    }
    let (mut dry_run, stopwatch) =
        (DryRun { args, stop, preparer, limits, partitions, bytes: 0 }, Stopwatch::start());
    let read = read_all(sources, &mut dry_run);
    args.print_summary(sources, sources.accepted(), dry_run.bytes, stopwatch);
    read
}

/// The topic's limits and its number of partitions. A topic that is unknown may get any number.
async fn describe_topic(args: &ProduceArgs) -> anyhow::Result<(TopicLimits, usize)> {
    const INSTEAD: &str = "so records are checked against the default topic settings";
    let topic = &args.topic;
    let client = match args.server.client().await {
        Err(error) if matches!(error.downcast_ref(), Some(ClientError::Connect { .. })) => {
            tracing::warn!("the server is unreachable, {INSTEAD} ({error})");
            return Ok((TopicLimits::of_new_topic(), usize::MAX));
        }
        client => client?,
    };
    // Unlike a producer, a consumer never creates its topic.
    match client.consumer(topic, Start::End).await {
        Ok(consumer) => Ok((TopicLimits::of(&client, topic).await, consumer.positions().len())),
        Err(error) if error.is_not_found() => {
            tracing::warn!(
                "topic {topic} does not exist yet, {INSTEAD}, and partition numbers are not checked"
            );
            Ok((TopicLimits::of_new_topic(), usize::MAX))
        }
        Err(error) => Err(error.into()),
    }
}

impl Target for DryRun<'_> {
    fn take(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        self.check(record)
    }

    fn check(&mut self, record: Record<'_>) -> anyhow::Result<()> {
        self.preparer.prepare(record, self.partitions, |Prepared { record, now_ms, .. }| {
            self.limits.check(&record, now_ms, self.args.compression).map_err(bad)?;
            self.bytes += (record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len)) as u64;
            Ok(())
        })
    }

    fn unsupported_fields(&self) -> &'static [&'static str] {
        self.args.unsupported_fields()
    }

    fn before_read(&mut self, input: &Input) -> anyhow::Result<bool> {
        Ok(input.readiness(self.stop, Wait::Forever)? != Readiness::Stopped)
    }

    fn warn(&mut self, text: &str) {
        tracing::warn!("{text}");
    }
}
