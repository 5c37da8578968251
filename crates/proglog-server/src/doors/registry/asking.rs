//! How a request is carried out: a read from this node's state, or a change through the meta log.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, RawPathParams};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use proglog_node::access::{Action, Caller};
use proglog_node::meta::{MetaError, RegistryMode, SchemaEdit};
use proglog_node::node::Node;
use proglog_wire::threads::blocking;
use serde_json::Value;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

use super::capacity::check_room;
use super::fault::{Code, Fault, Outcome, refuse};
use super::named::Named;
use super::view::View;

/// A change is planned again for this long, while other nodes change the registry first.
const CHANGE_TIME: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(super) struct Registry {
    pub(super) node: Arc<Node>,
    /// One request at a time parses or changes. That bounds memory, and most changes are planned once.
    pub(super) turn: Arc<Mutex<()>>,
    /// And one at a time makes a list, which must not wait for a change.
    pub(super) list_turn: Arc<Mutex<()>>,
}

/// Edits, their event for the audit topic, and the answer once they are made.
pub(super) struct Plan {
    pub(super) edits: Vec<SchemaEdit>,
    pub(super) event: Value,
    pub(super) answer: String,
}

impl Plan {
    pub(super) fn none(answer: String) -> Plan {
        Plan { edits: Vec::new(), event: Value::Null, answer }
    }
}

pub(super) struct Asking {
    registry: Registry,
    caller: Arc<Caller>,
    named: Arc<Named>,
    is_change: bool,
    is_deletion: bool,
}

impl FromRequestParts<Registry> for Asking {
    type Rejection = Fault;

    async fn from_request_parts(request: &mut Parts, registry: &Registry) -> Outcome<Asking> {
        let path = RawPathParams::from_request_parts(request, &()).await;
        let named = Named::new(&request.uri, &path.map_err(|it| Fault(Code::BadRequest, it.body_text()))?)?;
        let caller = request.extensions.remove().expect("the guard has identified the caller");
        Ok(Asking {
            registry: registry.clone(),
            caller,
            named: Arc::new(named),
            is_change: false,
            is_deletion: request.method == Method::DELETE,
        })
    }
}

type Look = fn(&View, &Named) -> Outcome<String>;
type Work<T> = Arc<dyn Fn(&View, &Named) -> Outcome<T> + Send + Sync>;

async fn take(turn: &Arc<Mutex<()>>) -> Arc<OwnedMutexGuard<()>> {
    Arc::new(Arc::clone(turn).lock_owned().await)
}

impl Asking {
    /// The registry now, and the request with the subject that its alias names. The ACLs of both names count.
    fn view(&self) -> Outcome<(View, Arc<Named>)> {
        let (view, named) = (View::new(&self.registry.node, &self.caller), &self.named);
        // An import must reach the versions that an alias hides.
        let is_import = self.is_change && view.mode(&named.subject) == RegistryMode::Import;
        let Some(subject) = view.alias_of(&named.subject).filter(|_| named.follows_alias && !is_import)
        else {
            return Ok((view, Arc::clone(named)));
        };
        match (self.is_change, self.is_deletion) {
            // For an id, the subject only tells the context.
            _ if named.id.is_some() => {}
            (true, true) => view.authorize(Action::Delete, &named.subject)?,
            (true, false) => view.authorize(Action::Produce, &named.subject)?,
            (false, _) => view.authorize_read(&named.subject)?,
        }
        Ok((view, Arc::new(named.with_subject(subject))))
    }

    /// Works beside the server's threads. The turn goes along: the work does not end when its caller hangs up.
    async fn aside<T: Send + 'static>(
        &self,
        turn: Arc<OwnedMutexGuard<()>>,
        work: Work<T>,
    ) -> Outcome<(T, View)> {
        let (view, named) = self.view()?;
        let (outcome, _turn) = blocking(move || (work(&view, &named).map(|done| (done, view)), turn)).await;
        outcome
    }

    /// Answers with the help of a parser.
    pub(super) async fn parse(&self, work: Work<String>) -> Outcome<String> {
        Ok(self.aside(take(&self.registry.turn).await, work).await?.0)
    }

    async fn look(&self, look: Look) -> Outcome<String> {
        if self.named.wants_other_format() {
            return Box::pin(self.parse(Arc::new(look))).await;
        }
        let (view, named) = self.view()?;
        look(&view, &named)
    }

    /// Sees all that was acknowledged. Without a leader it answers what this node has, but never that something is missing.
    async fn when_current(&self, answer: impl Future<Output = Outcome<String>>) -> Outcome<String> {
        let is_current = Box::pin(self.registry.node.membership().hear_all_together()).await;
        match answer.await {
            Err(fault) if !is_current && fault.status() == StatusCode::NOT_FOUND => {
                Err(MetaError::NoLeader.into())
            }
            answer => answer,
        }
    }

    pub(super) async fn read(&self, look: Look) -> Outcome<String> {
        self.when_current(self.look(look)).await
    }

    /// The same for an answer that grows with the registry, and would hold up other clients on this thread.
    pub(super) async fn list(&self, look: Look) -> Outcome<String> {
        let list = async { Ok(self.aside(take(&self.registry.list_turn).await, Arc::new(look)).await?.0) };
        self.when_current(list).await
    }

    /// An id keeps its schema, so the leader is asked only if this node has no answer.
    pub(super) async fn read_by_id(&self, look: Look) -> Outcome<String> {
        let (view, named) = self.view()?;
        let key = named.id.and_then(|id| view.schemas.find(id, &named.subject).ok()?);
        if key.is_some_and(|key| view.reads_schema(&key)) {
            self.look(look).await
        } else {
            self.read(look).await
        }
    }

    pub(super) async fn change(mut self, plan: Work<Plan>) -> Outcome<String> {
        self.is_change = true;
        let (node, begun) = (&self.registry.node, Instant::now());
        let turn = take(&self.registry.turn).await;
        while begun.elapsed() < CHANGE_TIME {
            let (Plan { edits, event, answer }, view) =
                self.aside(Arc::clone(&turn), Arc::clone(&plan)).await?;
            check_room(node, edits.iter().map(SchemaEdit::bytes).sum())?;
            if edits.is_empty() || node.meta().change_schemas(view.schemas, edits, event).await? {
                return Ok(answer);
            }
            node.authorizer().hear_present_rules().await?;
        }
        refuse!(Timeout, "too many changes of the registry wait: try again")
    }
}
