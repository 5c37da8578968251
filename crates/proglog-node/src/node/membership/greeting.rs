//! Greets the other nodes, and keeps what they say.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use proglog_replication::cluster::{Lane, Link, LinkError, Peers};
use proglog_wire::threads::blocking;

use super::Membership;
use super::peer_states::Greeting;
use crate::node::rpc::client::{RpcError, send, within};
use crate::node::rpc::{GreetRpc, Rpc};

/// How often the others are greeted.
pub(crate) const GREET_EVERY: Duration = Duration::from_secs(1);

impl Membership {
    pub(crate) fn hear(&self, mut greeting: Greeting) {
        if greeting.has_left {
            self.has_left.store(true, Ordering::Relaxed);
        }
        let Some(peers) = &self.peers else { return };
        let is_member = |id: &u64| !self.meta.read(|state| state.has_removed(*id));
        // Others may still know nodes that are gone.
        let contacts = std::mem::take(&mut greeting.contacts).into_iter().filter(|(id, _)| is_member(id));
        contacts.for_each(|(id, contact)| peers.learn(id, contact));
        if greeting.node != self.identity.id {
            self.local_groups
                .ledger
                .meet(greeting.node, greeting.ticks.remove(&self.identity.id).unwrap_or_default());
            let all_members = || {
                greeting
                    .leads
                    .iter()
                    .map(|(group, term)| (*group, (*term, greeting.needs.iter().copied().collect())))
                    .collect()
            };
            self.hear_in_sync(greeting.in_sync.take().unwrap_or_else(all_members));
            self.peer_states.note(greeting);
        }
    }

    async fn greet(&self, link: &Link, greeting: &Bytes) -> Result<(), RpcError> {
        let sent_at = self.env.runtime.now();
        let response = send(link, GreetRpc::KIND, 0, greeting.clone()).await?;
        let greeting = GreetRpc::decode_response(response).inspect_err(|error| {
            tracing::warn!(%error, "another node greets in words that nobody understands");
        })?;
        self.clock.record(greeting.node, greeting.system_ms, sent_at);
        self.hear(greeting);
        Ok(())
    }

    /// Greets a node, or the member that has taken over its address, unless that one is known to be there.
    async fn greet_any_member(&self, peers: &Peers, link: &Link, greeting: &Bytes) -> Result<(), RpcError> {
        let error = match self.greet(link, greeting).await {
            Err(RpcError::Link(error)) => error,
            other => return other,
        };
        let Some(address) = error.address_of_other_member() else { return Err(error.into()) };
        if peers.contacts().iter().any(|(id, known)| known.nodes == *address && self.is_alive(*id)) {
            return Err(error.into());
        }
        self.greet(&peers.link_at(address.clone(), 0, Lane::Votes), greeting).await
    }

    /// Says this to the other nodes, and hears their answers.
    pub(crate) async fn greet_with(
        &self,
        greeting: impl FnOnce() -> Greeting + Send + 'static,
        join: &[String],
    ) {
        let Some(peers) = &self.peers else { return };
        let contacts = peers.contacts();
        let known = contacts.keys().filter(|id| **id != self.identity.id);
        let mut links: Vec<Arc<Link>> = known.filter_map(|id| peers.link(*id, Lane::Votes)).collect();
        // Those that are known are greeted already.
        let strangers = join.iter().filter(|address| contacts.values().all(|known| known.nodes != **address));
        links.extend(strangers.map(|address| Arc::new(peers.link_at(address.clone(), 0, Lane::Votes))));
        if links.is_empty() {
            return;
        }
        // It looks at every partition, and requests should not wait for that.
        let greeting = blocking(move || GreetRpc::encode_request(greeting())).await;
        let greetings =
            links.iter().map(|link| within(GreetRpc::TIMEOUT, self.greet_any_member(peers, link, &greeting)));
        // Those that do not answer are greeted again.
        for greeted in join_all(greetings).await {
            let Err(error) = greeted else { continue };
            self.rpc.count(GreetRpc::NAME, &error);
            if let RpcError::Link(LinkError::OtherCluster { address, .. }) = error
                && join.contains(&address)
                && self.is_only_one()
            {
                // It was started before without an address to join, and takes records that nobody else has.
                let _known = self.wrong_cluster.set(format!(
                        "{} belongs to a cluster of its own, and {address} to another one. To join that, start with an empty directory; to \
                         keep this one, leave --start-join-addrs out",
                        self.dir.display()
                    ));
            }
        }
        self.log_clock_change();
    }
}
