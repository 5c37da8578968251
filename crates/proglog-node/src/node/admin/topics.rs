//! Making, changing and deleting topics and their records: one function for each act, whichever door asks.

use proglog_replication::raft::WriteError;

use super::Admin;
use crate::api::PartitionInfo;
use crate::meta::{
    EAGER_MAX, GROUP_LEVEL, GroupChange, KAFKA_LEVEL, MetaAnswer, MetaCommand, MetaError, MetaState, Origin,
    PARTITIONS_MAX, PLACEMENT_LEVEL, PartitionChange, Place, Refused, Setting, SettingFault, Topic,
    TopicSettings, Values, tiered_by_default,
};
use crate::node::replicas::fault::PartitionFault;

/// The longest value of a setting. Zeros before a number would fill the meta state and hide the event of a change.
const VALUE_BYTES_MAX: usize = 64;
/// The same for lists and names, as in Kafka.
const TEXT_BYTES_MAX: usize = i16::MAX as usize;

/// Checks a setting, and returns its value in the usual spelling.
fn normal(name: &str, value: Option<&str>) -> Result<Option<String>, MetaError> {
    let refuse = |fault: SettingFault| Refused::Setting(fault.to_string());
    let setting = Setting::of(name).map_err(refuse)?;
    let is_text = matches!(setting.values, Values::Replicas | Values::Text | Values::ColumnTypes);
    let most = if is_text { TEXT_BYTES_MAX } else { VALUE_BYTES_MAX };
    if let Some(found) = value.map(str::len).filter(|found| *found > most) {
        return Err(
            Refused::Setting(format!("the value of {name} has {found} bytes; {most} are possible")).into()
        );
    }
    Ok(value.map(|value| setting.normal(value)).transpose().map_err(refuse)?)
}

/// Why a topic was not changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TopicFault {
    /// The meta log refuses it.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// A partition cannot be used.
    #[error(transparent)]
    Partition(#[from] PartitionFault),
    /// A partition did not take it.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The system allows no more open files.
    #[error(
        "{asked} more partitions are too many: the limit of open files allows {most} in all, and {has} are there; raise it \
         with ulimit -n"
    )]
    TooMany {
        /// How many were asked for.
        asked: usize,
        /// How many are possible.
        most: usize,
        /// How many there are.
        has: usize,
    },
    /// There is hardly any space left.
    #[error(
        "the disk is nearly full: {asked} more partitions do not fit; delete records or topics, or free disk space"
    )]
    DiskFull {
        /// How many were asked for.
        asked: usize,
    },
    /// Most nodes are away, or would be.
    #[error(
        "the metadata log has no leader while {node} is down: bring most nodes back first. If they are lost for good, stop one that is left, \
         and run `lsfs cluster rescue` on its directory"
    )]
    NoMajority {
        /// The node that should go.
        node: String,
    },
    /// A node that is away may have the last copy of something.
    #[error(
        "{partition} has no leader while {node} is down, which may have its last replica: bring the node back first, continue \
         without it by `lsfs cluster recover {partition}`, or delete the topic"
    )]
    Needed {
        /// The node.
        node: String,
        /// What it has.
        partition: String,
    },
    /// A node that was away has come back while it was being removed.
    #[error("{node} has just come back; if it should leave all the same, say so again")]
    Back {
        /// The node.
        node: String,
    },
    /// There is no such offset.
    #[error("offset {offset} is not in the partition, which holds {start} to {next} (exclusive)")]
    OutOfRange {
        /// What was asked for.
        offset: i64,
        /// The first offset that can be read.
        start: i64,
        /// The offset after the last record.
        next: i64,
    },
}

impl Admin {
    /// Makes a topic. With `only_check` it is only said whether that would work. `nodes` are those of each partition, or empty.
    pub async fn create_topic(
        &self,
        name: &str,
        partitions: u32,
        nodes: Vec<Vec<u64>>,
        settings: Vec<(String, String)>,
        only_check: bool,
    ) -> Result<Topic, TopicFault> {
        self.prepare_for(partitions, only_check).await?;
        let chosen = match &self.replicas.tier {
            Some(tier) if tier.options().tiers_new_topics && self.replicas.check_reach(tier).is_ok() => {
                tiered_by_default(&settings)
            }
            _ => &[],
        };
        // Later ones count.
        let mut marked: Vec<_> =
            chosen.iter().map(|(name, value)| (self.mark(Origin::Node, name), value.to_string())).collect();
        for (name, value) in &settings {
            marked.extend(normal(name, Some(value))?.map(|value| (self.mark(Origin::User, name), value)));
        }
        let changes = marked.iter().map(|(name, value)| (name.as_str(), Some(value.as_str())));
        let upsert = TopicSettings::default().upsert_setting(changes);
        marked.extend(upsert.map(|(name, value)| (self.mark(Origin::Node, name), value.to_string())));
        let command = MetaCommand::CreateTopic { name: name.to_string(), partitions, settings: marked };
        if only_check {
            return Ok(self.try_out(name, command)?.topic(name).cloned().unwrap_or_default());
        }
        self.make_partitions(name, command, partitions, nodes).await?;
        let topic = self.meta.read(|state| state.topic(name).cloned());
        match topic {
            Some(topic) => {
                for partition in
                    (0..topic.partitions).filter(|number| !self.replicas.is_dormant((topic.id, *number)))
                {
                    // One that cannot be opened is a topic nevertheless; who uses it hears why.
                    let _opened = self.replicas.partition_here(topic.id, partition).await;
                }
                self.router.wait_for_leaders(&topic).await;
                Ok(topic)
            }
            // This node has not heard of it yet.
            None => {
                let replicas = vec![Vec::new(); partitions as usize];
                Ok(Topic { partitions, replicas, ..Topic::default() })
            }
        }
    }

    /// Changes settings of a topic; `None` goes back to the default.
    pub(crate) async fn set_topic(
        &self,
        name: &str,
        settings: Vec<(String, Option<String>)>,
        only_check: bool,
    ) -> Result<(), TopicFault> {
        let marked = settings
            .iter()
            .map(|(name, value)| Ok((self.mark(Origin::User, name), normal(name, value.as_deref())?)));
        let mut settings = marked.collect::<Result<Vec<_>, MetaError>>()?;
        let changes = settings.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
        let upsert = self.meta.read(|state| state.topic(name)?.settings.upsert_setting(changes));
        settings.extend(upsert.map(|(name, value)| (self.mark(Origin::Node, name), Some(value.to_string()))));
        self.change(name, MetaCommand::SetTopic { name: name.to_string(), settings }, only_check).await
    }

    /// Gives a topic more partitions. `nodes` are those of each new one, or empty.
    pub async fn add_partitions(
        &self,
        name: &str,
        partitions: u32,
        nodes: Vec<Vec<u64>>,
        only_check: bool,
    ) -> Result<(), TopicFault> {
        let has = self.meta.read(|state| state.topic(name).map_or(0, |topic| topic.partitions));
        self.prepare_for(partitions.saturating_sub(has), only_check).await?;
        let command = MetaCommand::AddPartitions { name: name.to_string(), partitions };
        match only_check {
            true => self.change(name, command, true).await,
            false => self.make_partitions(name, command, partitions, nodes).await,
        }
    }

    async fn make_partitions(
        &self,
        name: &str,
        command: MetaCommand,
        partitions: u32,
        nodes: Vec<Vec<u64>>,
    ) -> Result<(), TopicFault> {
        // What one node has alone is copied when others join.
        if nodes.is_empty() || self.membership.is_only_one() {
            return self.change(name, command, false).await;
        }
        let (command, first) = (Box::new(command), partitions - nodes.len() as u32);
        self.meta
            .change_partitions(&PartitionChange::Assign { command, topic: name.to_string(), first, nodes })
            .await?;
        self.replicas.open_partitions();
        Ok(())
    }

    /// Deletes a topic with its records.
    pub(crate) async fn delete_topic(&self, name: &str) -> Result<(), TopicFault> {
        self.replicas.room.need();
        self.change(name, MetaCommand::DeleteTopic { name: name.to_string() }, false).await
    }

    /// Prepares for concurrent changes of topics, which add at most so many partitions. Returns `false` if their outcomes could depend
    /// on each other, as near a limit. They must then run one after the other.
    pub async fn prepare_concurrent_changes(&self, partitions: u32) -> bool {
        // Only the first partitions get logs at once, and the last topic needs room for as many again.
        let has_room = || {
            let soon = partitions.min(2 * EAGER_MAX) as usize;
            self.replicas.room.has_partitions(soon, self.replicas.partitions.count())
        };
        // Each concurrent write would skip ids for a suspected rollback.
        self.meta.rollback.suspected().is_none()
            && self.meta.read(|state| {
                self.membership.has_caught_up(state)
                    && state.partition_count().0.saturating_add(partitions) <= PARTITIONS_MAX
            })
            && (partitions == 0 || has_room() && self.prepare_for(partitions, false).await.is_ok())
    }

    /// Checks that there is room for more partitions, and has them begin dormant if they are many.
    async fn prepare_for(&self, more: u32, only_check: bool) -> Result<(), TopicFault> {
        let (asked, most, open) =
            (more as usize, self.replicas.partitions_max(), self.replicas.partitions.count());
        let (has, (all, defers), level) = self.meta.read(|state| {
            let is_here = |place: Place| {
                state.is_dormant(place) && state.nodes_of(place).contains(&self.membership.identity.id)
            };
            (
                open + state.deferred().keys().filter(|place| is_here(**place)).count(),
                state.partition_count(),
                state.level(),
            )
        });
        if has + asked > most {
            return Err(TopicFault::TooMany { asked, most, has });
        }
        let are_dormant = level >= PLACEMENT_LEVEL && all + more > EAGER_MAX;
        let soon = if are_dormant { asked.min(EAGER_MAX as usize) } else { asked };
        if asked > 0 && !self.replicas.room.has_partitions(soon, open) {
            return Err(TopicFault::DiskFull { asked });
        }
        if are_dormant && !defers && !only_check {
            self.meta.change_partitions(&PartitionChange::Defer { eager_max: EAGER_MAX }).await?;
        }
        Ok(())
    }

    /// The name of a setting as all nodes understand it in a command.
    fn mark(&self, origin: Origin, name: &str) -> String {
        if self.meta.read(MetaState::level) >= KAFKA_LEVEL { origin.mark(name) } else { name.to_string() }
    }

    /// What a command would make of a topic.
    fn try_out(&self, topic: &str, command: MetaCommand) -> Result<MetaState, MetaError> {
        let mut state = self.meta.read(|state| state.of_topic(topic));
        state.apply(command)?;
        Ok(state)
    }

    pub(super) async fn change(
        &self,
        topic: &str,
        command: MetaCommand,
        only_check: bool,
    ) -> Result<(), TopicFault> {
        if only_check {
            return Ok(self.try_out(topic, command).map(drop)?);
        }
        self.meta.write(&command).await?;
        tracing::info!(?command, "topics have changed");
        self.replicas.open_partitions();
        Ok(())
    }

    /// Makes a topic that somebody uses for the first time. Returns it, also if somebody else was faster.
    ///
    /// # Errors
    /// If it cannot have this name.
    pub async fn use_topic(&self, name: &str) -> Result<Topic, TopicFault> {
        if let Some(topic) = self.meta.read(|state| state.topic(name).cloned()) {
            return Ok(topic);
        }
        match self.create_topic(name, self.defaults().partitions, Vec::new(), Vec::new(), false).await {
            Err(TopicFault::Meta(MetaError::Refused(Refused::TopicExists(_)))) => {
                let topic = self.meta.read(|state| state.topic(name).cloned());
                topic.ok_or_else(|| MetaError::Refused(Refused::NoTopic(name.to_string())).into())
            }
            made => made,
        }
    }

    /// Deletes the records of a partition before an offset; -1 is its end. Returns the first offset that is left.
    pub(crate) async fn trim(&self, topic: &str, partition: i32, offset: i64) -> Result<i64, TopicFault> {
        let (found, number) = self.replicas.find(topic, partition, Topic::clone)?;
        let PartitionInfo { start_offset: start, next_offset: next, .. } =
            self.router.describe(&found, number).await?;
        let offset = if offset == -1 { next } else { offset };
        if !(0..=next).contains(&offset) {
            return Err(TopicFault::OutOfRange { offset, start, next });
        }
        if self.replicas.is_dormant((found.id, number)) {
            return Ok(0);
        }
        self.replicas.room.need();
        // First, so that no crash hides it.
        let event =
            serde_json::json!({"event": "topic.trim", "topic": topic, "partition": number, "before": offset});
        self.meta.write_event(event).await?;
        match self.router.leader_of(found.id, number) {
            Some((leader, _)) if leader != self.membership.identity.id => {
                self.router.trim_at(leader, &found, number, offset).await?;
                Ok(self.router.describe(&found, number).await?.start_offset)
            }
            _ => Ok(self.replicas.partition_here(found.id, number).await?.trim(offset).await?),
        }
    }

    /// Forgets a consumer group.
    ///
    /// # Errors
    /// If there is none, or it has members.
    pub async fn delete_group(&self, id: &str) -> Result<MetaAnswer, MetaError> {
        // The meta log does not know members that are still joining.
        if self.groups.has_members(id) {
            return Err(Refused::GroupInUse(id.to_string()).into());
        }
        // The older command refuses such a group.
        if self.meta.read(|state| state.has_pending_offsets(id) && state.level() >= GROUP_LEVEL) {
            self.meta.change(&GroupChange::Delete { id: id.to_string(), event: None }).await??;
            return Ok(MetaAnswer::Done);
        }
        self.meta.write(&MetaCommand::DeleteGroup { group: id.to_string() }).await
    }
}
