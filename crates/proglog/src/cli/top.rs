//! `proglog top`: what a cluster is doing. Rates and latencies are the difference of two answers to `GET /v1/metrics`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use anyhow::anyhow;
use lsfs_terminal::output;
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::stop::StopRequest;
use proglog_node::api::{ClusterFigures, ClusterMetrics, Histogram, LogFigures, NodeFigures};
use tokio::time::{sleep, timeout};

use super::columns::{in_line, table};
use super::group::total_lag;
use super::out::Out;
use super::{http, runtime, stopped};

/// Codes for the terminal: to its second screen, without a cursor and with long lines cut; and back.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
const HOME: &str = "\x1b[H";
const CLEAR_LINE: &str = "\x1b[K";
const CLEAR_REST: &str = "\x1b[J";
/// Lines of a terminal that does not tell its size.
const USUAL_LINES: usize = 24;
/// Old figures stay on the screen no longer than this.
const ANSWER_TIME: Duration = Duration::from_secs(10);

/// Watch a cluster's throughput, consumer lag and latencies
///
/// In a terminal, the page refreshes until Ctrl-C. Otherwise one interval is printed. --json prints the counters from which the
/// rates are computed.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog top
  proglog top --once --interval 10
  proglog top --json | jq '.nodes[].group_lags'")]
pub struct TopArgs {
    /// The interval over which rates and latencies are measured
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = interval)]
    interval: Duration,
    /// Print one interval in full, and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    out: Out,
}

fn interval(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.1..=3600.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("expected seconds, from 0.1 to 3600")
}

pub(super) fn run(args: &TopArgs) -> anyhow::Result<()> {
    runtime()?.block_on(async {
        let first = figures(&args.out).await?;
        if args.out.json {
            return output::print_json(&first);
        }
        let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        if args.once || is_dumb || !io::stdout().is_terminal() {
            sleep(args.interval).await;
            return output::print(page(&first, &figures(&args.out).await?, usize::MAX).as_bytes());
        }
        let stop = StopRequest::install()?;
        output::print(ENTER.as_bytes())?;
        let ended = tokio::select! {
            failed = watch(args, first) => failed,
            stopped = stopped(&stop) => stopped.map_err(Into::into),
        };
        ended.and(output::print(LEAVE.as_bytes()))
    })
}

async fn figures(out: &Out) -> anyhow::Result<ClusterMetrics> {
    let answer = timeout(ANSWER_TIME, http::get(&out.server, "/v1/metrics")).await;
    answer.map_err(|_| anyhow!("the server does not answer"))?
}

/// Draws a page after each interval. A server that has gone may come back, so that is no reason to end.
async fn watch(args: &TopArgs, mut before: ClusterMetrics) -> anyhow::Result<()> {
    draw(&page(&before, &before, height()))?;
    loop {
        sleep(args.interval).await;
        match figures(&args.out).await {
            Ok(now) => {
                draw(&page(&before, &now, height()))?;
                before = now;
            }
            Err(error) => draw(&in_line(&format!("{error:#}")))?,
        }
    }
}

fn height() -> usize {
    let lines = rustix::termios::tcgetwinsize(io::stdout()).map_or(0, |size| size.ws_row);
    if lines == 0 { USUAL_LINES } else { lines.into() }
}

/// Writes over the last page: a screen that is cleared first flickers.
fn draw(page: &str) -> anyhow::Result<()> {
    let lines: Vec<String> = page.lines().take(height()).map(|line| format!("{CLEAR_LINE}{line}")).collect();
    output::print(format!("{HOME}{}{CLEAR_REST}", lines.join("\n")).as_bytes())
}

/// A node at both ends of an interval. Nodes are compared one by one, since any may start again or fall silent.
struct Interval<'a> {
    before: &'a NodeFigures,
    now: &'a NodeFigures,
}

impl Interval<'_> {
    /// How much a counter has grown in a second.
    fn rate(&self, counter: impl Fn(&NodeFigures) -> u64) -> u64 {
        let grown = counter(self.now).saturating_sub(counter(self.before));
        match self.now.time_ms - self.before.time_ms {
            // Rounded up: a little is not nothing.
            ms @ 1.. => (grown * 1000).div_ceil(ms as u64),
            _ => 0,
        }
    }
}

/// All tables. Topics and groups share the lines that the others leave.
fn page(before: &ClusterMetrics, now: &ClusterMetrics, height: usize) -> String {
    let (groups, before, now) = (groups(now), &before.figures, &now.figures);
    let earlier = |id| before.nodes.iter().find(|node| node.id == id);
    let intervals = now.nodes.iter().map(|now| Interval { before: earlier(now.id).unwrap_or(now), now });
    let intervals: Vec<Interval> = intervals.collect();
    let mut page =
        format!("{}{}\n{}", nodes(&intervals), troubles(now), latencies(&intervals, &now.bounds_ms));
    let topics = topics(&intervals);
    let left = height.saturating_sub(page.lines().count());
    page += &cut(&topics, left - groups.lines().count().min(left / 2));
    page += &cut(&groups, height.saturating_sub(page.lines().count()));
    page
}

/// The first lines of a table, and how many are missing.
fn cut(table: &str, height: usize) -> String {
    let lines: Vec<&str> = table.lines().collect();
    if lines.len() <= height {
        return table.to_string();
    }
    // The empty line and the head stay.
    let shown = height.max(3) - 1;
    format!("{}\nand {} more\n", lines[..shown].join("\n"), lines.len() - shown)
}

fn nodes(intervals: &[Interval]) -> String {
    let row = |interval: &Interval| {
        let (node, logs) = (interval.now, interval.now.logs());
        let requests = interval.rate(|node| {
            node.doors.values().flat_map(|door| door.requests.values()).flat_map(|times| &times.counts).sum()
        });
        let lag: u64 = intervals.iter().filter_map(|leader| leader.now.replica_lags.get(&node.name)).sum();
        vec![
            node.name.clone(),
            format!("{} of {}", logs.led, logs.partitions),
            lag.to_string(),
            node.connections.to_string(),
            requests.to_string(),
            ByteSize(logs.stored_bytes).to_string(),
        ]
    };
    table(&["node", "leads", "lag", "connections", "requests/s", "on disk"], intervals.iter().map(row))
}

fn troubles(cluster: &ClusterFigures) -> String {
    let mut lines: Vec<String> =
        cluster.silent.iter().map(|name| format!("{name} does not answer")).collect();
    for node in &cluster.nodes {
        let counts = [
            ("stopped logs", node.stopped_logs),
            ("partitions without a leader", node.logs().leaderless),
            ("under-replicated partitions", node.logs().under_replicated),
        ];
        let found = counts.into_iter().filter(|(_, count)| *count > 0);
        lines.extend(found.map(|(what, count)| format!("{what} on {}: {count}", node.name)));
    }
    lines.iter().map(|line| format!("! {}\n", in_line(line))).collect()
}

fn latencies(intervals: &[Interval], bounds_ms: &[f64]) -> String {
    let row = |name: &str, pick: fn(&NodeFigures) -> Vec<&Histogram>| {
        let mut counts = vec![0; bounds_ms.len() + 1];
        for Interval { before, now } in intervals {
            for (bucket, count) in counts.iter_mut().enumerate() {
                let of = |node| pick(node).iter().filter_map(|times| times.counts.get(bucket)).sum::<u64>();
                *count += of(now).saturating_sub(of(before));
            }
        }
        let [p50, p99, max] = [50, 99, 100].map(|percent| percentile(&counts, bounds_ms, percent));
        vec![name.to_string(), p50, p99, max]
    };
    let rows = [
        row("sync", |node| vec![&node.sync]),
        row("commit", |node| vec![&node.commit]),
        row("produce", |node| node.doors.values().filter_map(|door| door.requests.get("produce")).collect()),
        row("end to end", |node| vec![&node.end_to_end]),
    ];
    table(&["latency", "p50", "p99", "max"], rows)
}

/// The bound of the bucket in which a percentile lies: nothing more exact is known.
fn percentile(counts: &[u64], bounds_ms: &[f64], percent: u64) -> String {
    let (rank, mut seen) = ((counts.iter().sum::<u64>() * percent).div_ceil(100), 0);
    let bound = counts.iter().zip(bounds_ms).find_map(|(count, bound)| {
        seen += count;
        (seen >= rank).then_some(*bound)
    });
    match bound {
        _ if rank == 0 => "-".to_string(),
        Some(ms) if ms < 1e3 => format!("<{ms} ms"),
        Some(ms) => format!("<{} s", ms / 1e3),
        None => format!(">{} s", bounds_ms.last().unwrap_or(&0.0) / 1e3),
    }
}

/// The busiest first.
fn topics(intervals: &[Interval]) -> String {
    let mut topics = BTreeMap::<&str, LogFigures>::new();
    for interval in intervals {
        for (name, now) in &interval.now.topics {
            let rate = |counter: fn(&LogFigures) -> u64| {
                interval.rate(|node| node.topics.get(name).map_or(0, counter))
            };
            topics.entry(name).or_default().add(&LogFigures {
                produced_records: rate(|log| log.produced_records),
                produced_bytes: rate(|log| log.produced_bytes),
                consumed_bytes: rate(|log| log.consumed_bytes),
                ..*now
            });
        }
    }
    let mut topics: Vec<_> = topics.into_iter().collect();
    topics.sort_by_key(|(_, sum)| Reverse(sum.produced_bytes + sum.consumed_bytes));
    let row = |(name, sum): (&str, LogFigures)| {
        let [produced, consumed, stored] = [sum.produced_bytes, sum.consumed_bytes, sum.stored_bytes]
            .map(|bytes| ByteSize(bytes).to_string());
        vec![short(name), sum.produced_records.to_string(), produced, consumed, stored]
    };
    let rows = topics.into_iter().map(row);
    format!("\n{}", table(&["topic", "records/s", "in/s", "out/s", "all replicas"], rows))
}

/// The one that lags most first.
fn groups(ClusterMetrics { figures: cluster, unknown_group_lags: unknown }: &ClusterMetrics) -> String {
    let mut lags: BTreeMap<&str, u64> = unknown.keys().map(|name| (name.as_str(), 0)).collect();
    for (name, lag) in cluster.nodes.iter().flat_map(|node| &node.group_lags) {
        *lags.entry(name).or_default() += lag;
    }
    let mut lags: Vec<_> = lags.into_iter().collect();
    lags.sort_by_key(|(_, lag)| Reverse(*lag));
    let row =
        |(name, lag): (&str, u64)| vec![short(name), total_lag(lag, unknown.get(name).copied().unwrap_or(0))];
    let rows: Vec<_> = lags.into_iter().map(row).collect();
    if rows.is_empty() { String::new() } else { format!("\n{}", table(&["group", "lag"], rows)) }
}

/// Both ends of a long name: it would push the numbers of all lines off the screen.
fn short(name: &str) -> String {
    const END_CHARS: usize = 16;

    let letters: Vec<char> = name.chars().collect();
    if letters.len() <= 2 * END_CHARS + 1 {
        return name.to_string();
    }
    letters[..END_CHARS].iter().chain(&['…']).chain(&letters[letters.len() - END_CHARS..]).collect()
}
