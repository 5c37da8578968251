//! Whether all is well, in words. The most important thing comes first.

use std::collections::BTreeMap;
use std::time::Duration;

use lsfs_terminal::commands::spelled_for;
use proglog_node::api::{
    ClusterFigures, ClusterSize, Health, NodeFigures, NodeInfo, Status, StatusFinding, in_largest_unit,
};
use proglog_partition::reports::quoted;
use tokio::time::Instant;

use super::lags::{LAG_MS, Lag, Trend};

/// The beginning of 2025. A clock before it was never set.
const SET_CLOCK_MS: i64 = 1_735_689_600_000;
/// Groups, partitions and losses that are named.
const NAMED_MAX: usize = 3;

/// The cluster at one moment.
pub(super) struct Survey {
    pub(super) at: Instant,
    nodes: Vec<NodeInfo>,
    figures: ClusterFigures,
    /// The fewest copies that any partition has.
    copies: usize,
    pub(super) topics: u64,
    /// What journals and own object stores take on the disks of the nodes.
    pub(super) shared_bytes: u64,
    /// Places that `lsfs verify` has found damaged on the node that is asked.
    pub(super) damaged_places: u64,
    pub(super) health: Health,
    /// The entries that each node lacks, and when it will have them.
    lacks: BTreeMap<String, (u64, Option<Duration>)>,
}

fn counted(count: u64, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

fn in_words(ms: i64) -> String {
    let (count, unit) = in_largest_unit(ms, ["day", "hour", "minute", "second"]);
    counted(count, unit)
}

fn some_of(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((named, rest @ [_, ..])) => format!("{} and {} more", named.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

impl Survey {
    pub(super) fn new(
        nodes: Vec<NodeInfo>,
        figures: ClusterFigures,
        copies: usize,
        before: Option<&Survey>,
    ) -> Survey {
        let mut lacks = BTreeMap::<String, (u64, Option<Duration>)>::new();
        for (name, entries) in figures.nodes.iter().flat_map(|node| &node.replica_lags) {
            lacks.entry(name.clone()).or_default().0 += entries;
        }
        for (name, (entries, left)) in &mut lacks {
            *left = before.and_then(|before| {
                let gained = before.lacks.get(name)?.0.checked_sub(*entries).filter(|gained| *gained > 0)?;
                Duration::try_from_secs_f64(
                    before.at.elapsed().as_secs_f64() * *entries as f64 / gained as f64,
                )
                .ok()
            });
        }
        Survey {
            at: Instant::now(),
            nodes,
            figures,
            copies,
            topics: 0,
            shared_bytes: 0,
            damaged_places: 0,
            health: Health::default(),
            lacks,
        }
    }

    fn away(&self) -> Vec<&str> {
        self.nodes.iter().filter(|node| !node.is_alive).map(|node| node.name.as_str()).collect()
    }

    fn findings(&self, now_ms: i64) -> Vec<StatusFinding> {
        let mut found = Vec::new();
        let mut say = |is_alarm, text: String, command: &str| {
            found.push(StatusFinding { text, is_alarm, command: command.to_string() })
        };
        let (away, cluster) = (self.away(), "lsfs cluster status");
        if now_ms < SET_CLOCK_MS {
            let text = "The clock of this node is not set, so it refuses records with the time of today";
            say(true, text.to_string(), "timedatectl set-ntp true");
        }
        if !away.is_empty() {
            let who = format!("{} {} down", away.join(" and "), if away.len() == 1 { "is" } else { "are" });
            // Not every member votes: after a rescue, one node is the quorum.
            let has_majority = !self.health.is_metadata_down || 2 * away.len() < self.nodes.len();
            say(
                true,
                if has_majority { who } else { format!("{who}, and the others are not a majority") },
                cluster,
            );
        }
        let Health { is_metadata_down, down, below_min_insync, slow_disks, differing, losses, .. } =
            &self.health;
        if let Some(first) = down.first() {
            let count = counted(down.len() as u64, "partition");
            let recover =
                format!("lsfs cluster recover {}{first}", if first.starts_with('-') { "-- " } else { "" });
            let command = if away.is_empty() && !is_metadata_down { &recover } else { cluster };
            say(
                true,
                format!("No records can be written to {count} without a leader: {}", some_of(down)),
                command,
            );
        }
        if *is_metadata_down {
            say(
                true,
                "The metadata log has no leader, so topics and groups cannot change".to_string(),
                cluster,
            );
            if away.is_empty() && self.nodes.len() > 1 {
                let text = "If most nodes were restored from backups, they may elect no leader: \
                            stop all nodes, and rescue the one with the newest backup";
                say(false, text.to_string(), "lsfs cluster rescue DIR");
            }
        }
        for loss in losses.iter().take(NAMED_MAX) {
            say(true, loss.to_string(), "lsfs cluster losses");
        }
        for (before, names, after) in [
            (
                "Too few replicas of",
                below_min_insync,
                "are in sync for min.insync.replicas, so writes are refused",
            ),
            ("The replicas of", differing, "differ"),
            ("The disk of", slow_disks, "is slow: writes take over a second"),
        ] {
            if !names.is_empty() {
                say(true, format!("{before} {} {after}", some_of(names)), cluster);
            }
        }
        for node in self.nodes.iter().filter(|node| node.is_alive && node.is_full) {
            say(
                true,
                format!(
                    "The disk of {} is nearly full: it has less than 96 MiB free, plus 1 MiB a partition, and refuses records from 48 MiB below that",
                    node.name
                ),
                "lsfs topics list",
            );
        }
        for node @ NodeFigures { name, stopped_logs, .. } in &self.figures.nodes {
            if *stopped_logs > 0 {
                say(true, format!("{name} cannot use {}", counted(*stopped_logs, "log")), "lsfs topics list");
            }
            if let damaged @ 1.. = node.logs().damaged {
                let repair = if self.figures.nodes.len() > 1 {
                    ", and restores those that another replica has"
                } else {
                    ""
                };
                say(
                    true,
                    format!("{name} has lost records of {}{repair}", counted(damaged, "partition")),
                    "lsfs proglog fsck DIR",
                );
            }
        }
        for StatusFinding { text, is_alarm, command } in &self.health.findings {
            say(*is_alarm, text.clone(), command);
        }
        for name in self.figures.silent.iter().filter(|name| !away.contains(&name.as_str())) {
            say(
                false,
                format!("{name} has not sent its metrics in time, so this status may be incomplete"),
                cluster,
            );
        }
        let stores = || self.figures.nodes.iter().filter_map(|node| node.store.as_ref());
        let trouble =
            stores().filter_map(|store| store.trouble.as_ref()).min_by_key(|trouble| trouble.since_ms);
        match trouble {
            // A node that began alone has tiered topics. Others could join only since it had all their records.
            Some(_) if self.nodes.len() > 1 && stores().all(|store| store.is_own) => {
                say(
                    false,
                    "Tiered storage is off, since the nodes share no object store".to_string(),
                    cluster,
                );
            }
            Some(trouble) => {
                let time = in_words(now_ms - trouble.since_ms);
                say(true, format!("Requests to the object store have failed for {time}"), cluster);
            }
            None if stores().any(|store| store.is_used && store.is_paused) => {
                say(
                    false,
                    "Uploads pause, since the disk has less than 512 MiB free".to_string(),
                    "lsfs topics list",
                );
            }
            None => {}
        }
        let short: u64 = self.figures.nodes.iter().map(|node| node.logs().under_replicated).sum();
        let lacking =
            self.lacks.iter().filter(|(name, (entries, _))| *entries > 0 && !away.contains(&name.as_str()));
        if let Some((name, (_, left))) =
            lacking.max_by_key(|(_, (entries, _))| *entries).filter(|_| short > 0 && away.is_empty())
        {
            let left = left
                .map(|left| format!(", {} left", in_words(left.as_millis() as i64 + 999)))
                .unwrap_or_default();
            say(false, format!("{name} catches up on {}{left}", counted(short, "partition")), cluster);
        }
        found
    }

    fn size(&self) -> ClusterSize {
        ClusterSize {
            nodes: self.nodes.len() as u64,
            topics: self.topics,
            stored_bytes: self
                .figures
                .nodes
                .iter()
                .map(|node| node.logs().stored_bytes)
                .fold(self.shared_bytes, u64::saturating_add),
            disks: self.copies as u64 / 2 + 1,
            uses_store: self
                .figures
                .nodes
                .iter()
                .flat_map(|node| &node.store)
                .any(|store| store.is_used && !store.is_own),
        }
    }

    fn detail(&self) -> String {
        let (count, there) = (self.nodes.len(), self.nodes.len() - self.away().len());
        let has_lost = self.figures.nodes.iter().any(|node| node.logs().damaged > 0);
        match (count, self.size().disks) {
            _ if has_lost => "The Storage page of that node shows where.".to_string(),
            _ if self.damaged_places > 0 => "The Storage page shows those in topics.".to_string(),
            _ if !self.health.losses.is_empty() => {
                "This stays until the list of losses is cleared.".to_string()
            }
            _ if !self.health.works() && there == count => "All nodes answer.".to_string(),
            (1, _) => "One node, and every acknowledged record on its disk.".to_string(),
            _ if there < count => {
                format!("{there} of {count} nodes {}.", if there == 1 { "answers" } else { "answer" })
            }
            (_, 1) => format!("{count} nodes. Some records are on only one disk."),
            (_, disks) => format!("{count} nodes, every acknowledged record on at least {disks} disks."),
        }
    }
}

/// Tells a caller who may not see the cluster that its own partitions refuse records, or its groups cannot commit.
pub(super) fn add_outages(status: &mut Status, health: &Health, sees_topic: impl Fn(&str) -> bool) {
    let mut refusing = [&health.down[..], &health.below_min_insync[..]].concat();
    refusing.retain(|name| name.rsplit_once('/').is_some_and(|(topic, _)| sees_topic(topic)));
    let text = if !refusing.is_empty() {
        format!("No records can be written to {}", some_of(&refusing))
    } else if health.is_metadata_down {
        "The metadata log has no leader, so topics and groups cannot change".to_string()
    } else {
        return;
    };
    (status.is_well, status.headline) = (false, text.clone());
    status
        .findings
        .insert(0, StatusFinding { text, is_alarm: true, command: "lsfs topics list".to_string() });
}

/// Released clients recognise a command that needs their `--server` by its first word, `proglog`. Newer ones respell it.
pub(super) fn spell_as_released(status: &mut Status) {
    // Starting a node needs no `--server`.
    for finding in status.findings.iter_mut().filter(|finding| !finding.command.starts_with("lsfs up ")) {
        finding.command = spelled_for("proglog", &finding.command);
    }
}

/// `cluster` is `None` for who may not see it. `lags` have the worst first.
pub(super) fn status_of<'a>(
    cluster: Option<&Survey>,
    lags: impl Iterator<Item = &'a Lag>,
    records_a_second: f32,
    now_ms: i64,
) -> Status {
    let mut findings = cluster.map(|cluster| cluster.findings(now_ms)).unwrap_or_default();
    // A group that was left long ago must not hide one that runs.
    let mut lags: Vec<_> = lags.take_while(|lag| lag.lag_ms >= LAG_MS).collect();
    lags.sort_by_key(|lag| (!lag.falls_behind(), lag.members == 0 || lag.is_unsubscribed));
    for lag in lags.into_iter().take(NAMED_MAX) {
        let (Lag { group, topic, lag_ms, .. }, is_alarm) = (lag, lag.falls_behind());
        let outlook = match (lag.members, lag.trend) {
            (_, Trend::Shrinking) => ", and catching up",
            (0, _) => ", and has no members",
            _ if lag.is_unsubscribed => ", which it no longer subscribes to",
            _ if lag.confirmed_ms() < LAG_MS => ", in partitions where it has committed no offset",
            (_, Trend::Growing) => ", and losing ground",
            (_, Trend::Steady) => "",
        };
        let text = format!("{group:.100} is {} behind {topic}{outlook}", in_words(*lag_ms));
        findings.push(StatusFinding {
            text,
            is_alarm,
            command: format!(
                "lsfs groups describe {}{}",
                if group.starts_with('-') { "-- " } else { "" },
                quoted(group)
            ),
        });
    }
    findings.sort_by_key(|finding| !finding.is_alarm);
    let headline = match (findings.first(), cluster, records_a_second.ceil() as u64) {
        (Some(first), ..) => first.text.clone(),
        (None, None, _) => "Your consumers keep up".to_string(),
        (None, Some(_), 0) => "All is well, and no records arrive right now".to_string(),
        (None, Some(_), 1) => "All is well, and one record arrives each second".to_string(),
        (None, Some(_), rate @ ..10_000) => format!("All is well, and {rate} records arrive each second"),
        (None, Some(_), rate) => {
            format!("All is well, and {} thousand records arrive each second", rate / 1000)
        }
    };
    let detail =
        cluster.map_or_else(|| "You have no permission to describe the cluster.".to_string(), Survey::detail);
    let is_well = findings.iter().all(|finding| !finding.is_alarm);
    Status { is_well, headline, detail, findings, cluster: cluster.map(Survey::size) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proglog_node::api::{LogFigures, StoreFigures, StoreTrouble};

    fn survey(away: &[u64], first: NodeFigures, before: Option<&Survey>) -> Survey {
        let node = |id: u64| {
            let known =
                serde_json::json!({"id": id, "name": format!("n{id}"), "address": "", "is_leader": false});
            NodeInfo { is_alive: !away.contains(&id), ..serde_json::from_value(known).unwrap() }
        };
        let figures = ClusterFigures {
            nodes: vec![NodeFigures { name: "n1".into(), ..first }],
            ..ClusterFigures::default()
        };
        Survey::new((1..=3).map(node).collect(), figures, 3, before)
    }

    fn with(logs: LogFigures) -> NodeFigures {
        NodeFigures { topics: [("t".to_string(), logs)].into(), ..NodeFigures::default() }
    }

    fn said(survey: &Survey, lags: &[Lag]) -> (bool, String) {
        let status = status_of(Some(survey), lags.iter(), 12.0, SET_CLOCK_MS + 600_000);
        (status.is_well, status.headline)
    }

    #[test]
    fn only_a_subscribed_group_raises_an_alarm_and_no_other_hides_it() {
        let lag =
            |trend, is_unsubscribed| Lag { lag_ms: 60_000, trend, is_unsubscribed, ..Lag::new("g", "t", 1) };
        let mut lags = vec![lag(Trend::Growing, true)];
        assert!(status_of(None, lags.iter(), 0.0, 0).is_well);
        lags.extend(vec![lag(Trend::Shrinking, false); NAMED_MAX]);
        lags.push(lag(Trend::Growing, false));
        assert!(!status_of(None, lags.iter(), 0.0, 0).is_well);
    }

    #[test]
    fn records_from_before_a_group_joined_raise_no_alarm() {
        for (unconfirmed_ms, is_well, outlook) in
            [(0, false, "losing ground"), (LAG_MS + 1, true, "has committed no offset")]
        {
            let lag =
                Lag { lag_ms: 2 * LAG_MS, unconfirmed_ms, trend: Trend::Growing, ..Lag::new("g", "t", 1) };
            let status = status_of(None, [lag].iter(), 0.0, 0);
            assert!(status.is_well == is_well && status.headline.ends_with(outlook), "{status:?}");
        }
    }

    #[test]
    fn a_caller_without_rights_on_the_cluster_hears_of_its_own_partitions() {
        let (mut status, mut health) = (status_of(None, [].iter(), 0.0, 0), Health::default());
        health.down = vec!["secret/0".into(), "own/1".into()];
        add_outages(&mut status, &health, |_| false);
        assert!(status.is_well);
        add_outages(&mut status, &health, |topic| topic == "own");
        assert_eq!((status.is_well, &*status.headline), (false, "No records can be written to own/1"));
        spell_as_released(&mut status);
        assert_eq!(status.findings[0].command, "proglog topic list");
    }

    #[test]
    fn a_rescue_is_suggested_only_if_all_nodes_run_without_a_leader() {
        let suggests = |away: &[u64], is_metadata_down| {
            let mut survey = survey(away, NodeFigures::default(), None);
            survey.health.is_metadata_down = is_metadata_down;
            survey.findings(SET_CLOCK_MS).iter().any(|finding| finding.command.contains("rescue"))
        };
        assert!(suggests(&[], true));
        assert!(!suggests(&[], false) && !suggests(&[2, 3], true));
    }

    #[tokio::test(start_paused = true)]
    async fn the_headline_is_the_most_important_thing() {
        let lag =
            |group, members, lag_ms, trend| Lag { lag_ms, trend, ..Lag::new(group, "payments", members) };
        let lags = [lag("old", 0, 9_000_000, Trend::Growing), lag("fraud-check", 1, 570_000, Trend::Growing)];
        let well = survey(&[], NodeFigures::default(), None);
        let trouble = Some(StoreTrouble { since_ms: SET_CLOCK_MS, reason: String::new(), count: 1 });
        let store = NodeFigures {
            store: Some(StoreFigures { trouble, ..StoreFigures::default() }),
            ..NodeFigures::default()
        };
        let mut own = store.clone();
        own.store.iter_mut().for_each(|store| store.is_own = true);
        let mut health = Health::default();
        health.down = vec!["t/0".into(), "t/1".into()];
        health.is_metadata_down = true;
        let leaderless =
            |away| Survey { health: health.clone(), ..survey(away, NodeFigures::default(), None) };
        let lacking = |entries| NodeFigures {
            replica_lags: [("n3".to_string(), entries)].into(),
            ..with(LogFigures { under_replicated: 2, ..LogFigures::default() })
        };
        let before = survey(&[], lacking(5000), None);
        tokio::time::sleep(Duration::from_secs(1)).await;
        for (survey, lags, is_well, headline) in [
            (
                &well,
                &[lag("near", 1, 29_000, Trend::Growing)][..],
                true,
                "All is well, and 12 records arrive each second",
            ),
            (&well, &lags, false, "fraud-check is 9 minutes behind payments, and losing ground"),
            (&well, &lags[..1], true, "old is 2 hours behind payments, and has no members"),
            (&survey(&[2, 3], NodeFigures::default(), None), &[], false, "n2 and n3 are down"),
            (&leaderless(&[3]), &lags, false, "n3 is down"),
            (&leaderless(&[2, 3]), &[], false, "n2 and n3 are down, and the others are not a majority"),
            (
                &leaderless(&[]),
                &[],
                false,
                "No records can be written to 2 partitions without a leader: t/0, t/1",
            ),
            (
                &survey(&[], own, None),
                &[],
                true,
                "Tiered storage is off, since the nodes share no object store",
            ),
            (
                &survey(&[], store, None),
                &lags,
                false,
                "Requests to the object store have failed for 10 minutes",
            ),
            (
                &survey(&[], lacking(4000), Some(&before)),
                &[],
                true,
                "n3 catches up on 2 partitions, 4 seconds left",
            ),
        ] {
            assert_eq!(said(survey, lags), (is_well, headline.to_string()));
        }
        let in_1970 = status_of(Some(&well), [].iter(), 0.0, 600_000);
        assert!(!in_1970.is_well && in_1970.headline.contains("clock"), "{}", in_1970.headline);
        assert_eq!(quoted("a'; rm\n"), r"'a'\''; rm?'");
    }
}
