//! Elections. Leaders hand over to the first replica by themselves, so a request only waits for that.

use std::time::Duration;

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::placement::{ElectLeadersRequest, ElectLeadersResponse, TopicOutcomes};
use proglog_kafka::protocol::transactions::TopicPartitions;
use proglog_node::access::{Action, Resource};
use proglog_node::meta::Topic;
use tokio::time::{Instant, sleep};

use super::Context;
use super::faults::{Because, Failure};
use super::placement::outcome;
use super::repeats::keep_last;
use super::row::time_of;

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;
/// A node that does not lead after this time is still catching up with other partitions, or has a slow disk.
const HAND_OVER_TIME: Duration = Duration::from_secs(10);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(20);

pub(super) async fn elect(context: &Context, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let (kind, wants_all) = (request.election_type, request.topic_partitions.is_none());
    let deadline = Instant::now() + time_of(&request, false).min(HAND_OVER_TIME);
    let is_known = matches!(kind, PREFERRED | UNCLEAN).then_some(()).ok_or(ErrorCode::INVALID_REQUEST);
    let allowed = context.may(Action::Alter, Resource::CLUSTER).and(is_known);
    let (topics, mut results) = (context.node.replicas().topics(), Vec::new());
    let mut named = request.topic_partitions.unwrap_or_else(|| {
        let all = |(name, topic): &(String, Topic)| TopicPartitions {
            name: name.clone(),
            partitions: (0..topic.partitions as i32).collect(),
        };
        topics.iter().filter(|_| allowed.is_ok()).map(all).collect()
    });
    keep_last(&mut named, |topic| (topic.name.clone(), &mut topic.partitions), |index| *index);
    for TopicPartitions { name, partitions: indexes } in named {
        let (topic, mut partitions) =
            (topics.binary_search_by_key(&&name, |(name, _)| name).ok().map(|at| &topics[at].1), Vec::new());
        for index in indexes {
            let found = topic
                .filter(|topic| (index as u32) < topic.partitions)
                .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            partitions.push(outcome(
                index,
                &match allowed.and(found) {
                    Ok(topic) => elect_one(context, topic, index as u32, kind, deadline).await,
                    Err(code) => Err(code.into()),
                },
            ));
        }
        partitions.retain(|one| !wants_all || one.error_code != ErrorCode::ELECTION_NOT_NEEDED.0);
        results.push(TopicOutcomes { name, partitions });
    }
    ElectLeadersResponse {
        throttle_time_ms: 0,
        error_code: allowed.err().unwrap_or(ErrorCode::NONE).0,
        results,
    }
}

async fn elect_one(
    context: &Context,
    topic: &Topic,
    number: u32,
    kind: i8,
    deadline: Instant,
) -> Result<(), Failure> {
    let (router, first) = (context.node.router(), topic.replicas[number as usize][0]);
    let leader = || router.leader_of(topic.id, number).map(|(leader, _)| leader);
    if leader().is_some_and(|leader| leader == first || kind == UNCLEAN) {
        return Err(ErrorCode::ELECTION_NOT_NEEDED.into());
    }
    if kind == UNCLEAN {
        return Err(ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE
            .because("there are no unclean elections: see `lsfs cluster recover`"));
    }
    while leader() != Some(first) {
        if Instant::now() >= deadline || !context.node.membership().is_alive(first) {
            return Err(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE
                .because(format!("node {first} is down, behind or slow")));
        }
        sleep(LOOK_AGAIN_AFTER).await;
    }
    Ok(())
}
