//! What a request names, and how it is carried out: a read from this node's state, or a change through the meta log.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, Query, RawPathParams};
use axum::http::StatusCode;
use axum::http::request::Parts;
use proglog_node::access::Caller;
use proglog_node::api::StatusFinding;
use proglog_node::meta::{MetaError, SchemaEdit};
use proglog_node::node::Node;
use proglog_wire::threads::blocking;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

use super::fault::{Code, Fault, Outcome, refuse};
use super::view::{LATEST, View};

const REGISTRY_BYTES_MAX: usize = 16 << 20;
const SUBJECT_BYTES_MAX: usize = 1024;
/// A change is planned again for this long, while other nodes change the registry first.
const CHANGE_TIME: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(super) struct Registry {
    pub(super) node: Arc<Node>,
    /// One request at a time parses or changes. That bounds memory, and most changes are planned once.
    pub(super) turn: Arc<Mutex<()>>,
}

/// The path and the query. Each route reads the parts that it has.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Named {
    #[serde(skip)]
    pub(super) subject: String,
    #[serde(skip)]
    pub(super) version: Option<i32>,
    #[serde(skip)]
    pub(super) id: i32,
    #[serde(deserialize_with = "flag")]
    pub(super) deleted: bool,
    #[serde(deserialize_with = "flag", alias = "deleted_only")]
    pub(super) deleted_only: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) latest_only: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) permanent: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) verbose: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) force: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) default_to_global: bool,
    #[serde(deserialize_with = "flag")]
    pub(super) fetch_max_id: bool,
    pub(super) subject_prefix: String,
    format: String,
    offset: usize,
    limit: isize,
}

/// Python writes `True`.
fn flag<'a, D: Deserializer<'a>>(from: D) -> Result<bool, D::Error> {
    String::deserialize(from).map(|word| word.eq_ignore_ascii_case("true"))
}

impl Named {
    pub(super) fn wants_descriptor(&self) -> bool {
        self.format == "serialized"
    }

    /// The part of a list that was asked for.
    pub(super) fn part<T>(&self, all: impl IntoIterator<Item = T>) -> Vec<T> {
        all.into_iter()
            .skip(self.offset)
            .take(if self.limit > 0 { self.limit as usize } else { usize::MAX })
            .collect()
    }

    /// The same as JSON.
    pub(super) fn page(&self, all: impl IntoIterator<Item = impl Serialize>) -> String {
        json(&self.part(all))
    }

    fn set(&mut self, part: &str, text: &str) -> Outcome<()> {
        match (part, text.parse()) {
            ("id", Ok(id)) => self.id = id,
            ("id", _) => refuse!(NoSchema, "Schema {text:.40} not found"),
            ("version", Ok(number @ (LATEST | 1..))) => self.version = Some(number),
            ("version", _) if text.eq_ignore_ascii_case("latest") => self.version = Some(LATEST),
            ("version", _) => {
                refuse!(InvalidVersion, "{text:.40} is not a version: expected a number from 1 on, or latest")
            }
            _ => {
                let name = text.strip_prefix(":.:").unwrap_or(text);
                if name.starts_with(":.") {
                    refuse!(InvalidSubject, "{name:.80} names a context, and contexts are not supported");
                }
                if !(1..=SUBJECT_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
                    refuse!(
                        InvalidSubject,
                        "a subject has 1 to {SUBJECT_BYTES_MAX} bytes, and no control character"
                    );
                }
                if matches!(name, "." | "..") {
                    refuse!(InvalidSubject, "{name} cannot be a subject, since clients remove it from a URL");
                }
                self.subject = name.to_string();
            }
        }
        Ok(())
    }
}

pub(super) fn json(answer: &impl Serialize) -> String {
    serde_json::to_string(answer).expect("it has only text and numbers")
}

pub(super) fn body_of<T: DeserializeOwned>(body: &[u8]) -> Outcome<T> {
    serde_json::from_slice(body).map_err(|error| {
        let code = if error.is_data() { Code::Unprocessable } else { Code::BadRequest };
        Fault(code, format!("invalid request: {:.200}", error.to_string()))
    })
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
}

impl FromRequestParts<Registry> for Asking {
    type Rejection = Fault;

    async fn from_request_parts(request: &mut Parts, registry: &Registry) -> Outcome<Asking> {
        let wrong = |reason| Fault(Code::BadRequest, reason);
        let Query::<Named>(mut named) =
            Query::try_from_uri(&request.uri).map_err(|it| wrong(it.body_text()))?;
        let parts =
            RawPathParams::from_request_parts(request, &()).await.map_err(|it| wrong(it.body_text()))?;
        parts.iter().try_for_each(|(part, text)| named.set(part, text))?;
        let caller = request.extensions.remove().expect("the guard has identified the caller");
        Ok(Asking { registry: registry.clone(), caller, named: Arc::new(named) })
    }
}

type Look = fn(&View, &Named) -> Outcome<String>;
type Work<T> = Arc<dyn Fn(&View, &Named) -> Outcome<T> + Send + Sync>;

impl Asking {
    fn view(&self) -> View {
        View::new(&self.registry.node, &self.caller)
    }

    async fn turn(&self) -> Arc<OwnedMutexGuard<()>> {
        Arc::new(Arc::clone(&self.registry.turn).lock_owned().await)
    }

    /// Works beside the server's threads. The turn goes along: the work does not end when its caller hangs up.
    async fn aside<T: Send + 'static>(
        &self,
        turn: Arc<OwnedMutexGuard<()>>,
        work: Work<T>,
    ) -> Outcome<(T, View)> {
        let (view, named) = (self.view(), Arc::clone(&self.named));
        let (outcome, _turn) = blocking(move || (work(&view, &named).map(|done| (done, view)), turn)).await;
        outcome
    }

    /// Answers with the help of a parser.
    pub(super) async fn parse(&self, work: Work<String>) -> Outcome<String> {
        Ok(self.aside(self.turn().await, work).await?.0)
    }

    async fn look(&self, look: Look) -> Outcome<String> {
        match self.named.wants_descriptor() {
            true => Box::pin(self.parse(Arc::new(look))).await,
            false => look(&self.view(), &self.named),
        }
    }

    /// Sees all that was acknowledged. Without a leader it answers what this node has, but never that something is missing.
    pub(super) async fn read(&self, look: Look) -> Outcome<String> {
        let is_current = Box::pin(self.registry.node.membership().hear_all_together()).await;
        match self.look(look).await {
            Err(fault) if !is_current && fault.status() == StatusCode::NOT_FOUND => {
                Err(MetaError::NoLeader.into())
            }
            answer => answer,
        }
    }

    /// An id keeps its schema, so the leader is asked only if this node has no answer.
    pub(super) async fn read_by_id(&self, look: Look) -> Outcome<String> {
        if self.view().reads_id(self.named.id) { self.look(look).await } else { self.read(look).await }
    }

    pub(super) async fn change(&self, plan: Work<Plan>) -> Outcome<String> {
        let (node, begun) = (&self.registry.node, Instant::now());
        let turn = self.turn().await;
        while begun.elapsed() < CHANGE_TIME {
            let (Plan { edits, event, answer }, view) =
                self.aside(Arc::clone(&turn), Arc::clone(&plan)).await?;
            check_room(node, &view, edits.iter().map(SchemaEdit::bytes).sum())?;
            if edits.is_empty() || node.meta().change_schemas(view.schemas, edits, event).await? {
                return Ok(answer);
            }
            node.authorizer().hear_present_rules().await?;
        }
        refuse!(Timeout, "too many changes of the registry wait: try again")
    }
}

/// A warning when the registry is 80 % full, and an alarm from 95 % on, where it begins to refuse large schemas.
pub(in crate::doors) fn capacity_finding(node: &Node) -> Option<StatusFinding> {
    let percent = node.meta().read(|state| Arc::clone(state.schemas())).bytes() / (REGISTRY_BYTES_MAX / 100);
    (percent >= 80).then(|| StatusFinding {
        text: format!("The schema registry is {percent} % full: delete unused subjects permanently"),
        is_alarm: percent >= 95,
        command: "lsfs schemas list".to_string(),
    })
}

/// The last room on a disk is for what frees some: a node stops when its meta log cannot be written.
fn check_room(node: &Node, view: &View, more_bytes: usize) -> Outcome<()> {
    if more_bytes == 0 {
        return Ok(());
    }
    if view.schemas.bytes() + more_bytes > REGISTRY_BYTES_MAX {
        refuse!(
            TooLarge,
            "the registry holds at most {REGISTRY_BYTES_MAX} bytes: delete unused subjects permanently"
        );
    }
    let nodes = node.nodes("");
    let is_needed = nodes.iter().filter(|it| it.is_alive && !it.is_full).count() <= nodes.len() / 2;
    if let Some(full) = nodes.iter().find(|it| it.is_full && is_needed) {
        refuse!(Store, "the disk of {} is nearly full: free some space", full.name);
    }
    Ok(())
}
