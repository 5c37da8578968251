//! The registry at one revision, as one caller may see it.

use std::sync::Arc;

use proglog_node::access::{Action, Caller, Resource};
use proglog_node::meta::{RegisteredSchema, RegistryMode, Schemas, SubjectVersion};
use proglog_node::node::Node;
use proglog_schema::{Compatibility, Encoder, Reference, Schema, Source};

use super::fault::{Fault, Outcome, refuse};
use crate::doors::http::Failed;

/// As a version's number.
pub(super) const LATEST: i32 = -1;

pub(in crate::doors) struct View {
    node: Arc<Node>,
    caller: Arc<Caller>,
    pub(super) schemas: Arc<Schemas>,
}

impl View {
    pub(in crate::doors) fn new(node: &Arc<Node>, caller: &Arc<Caller>) -> View {
        let schemas = node.meta().read(|state| Arc::clone(state.schemas()));
        View { node: Arc::clone(node), caller: Arc::clone(caller), schemas }
    }

    /// `None` if there is no such id.
    pub(in crate::doors) fn load(&self, id: i32) -> Option<Result<Schema, String>> {
        let registered = self.schemas.by_id.get(&id)?;
        Some(match self.reads_id(id) {
            true => self.parse(&registered.source).map_err(|fault| fault.1),
            false => Err(format!("{} is not allowed `consume` on its subject", self.caller.principal)),
        })
    }

    /// Encodes records by a version of a subject, by default the latest.
    pub(in crate::doors) fn encoder(
        &self,
        subject: &str,
        version: Option<u32>,
        message: Option<&str>,
    ) -> Result<Encoder, Failed> {
        let number = version.map_or(LATEST, |number| i32::try_from(number).unwrap_or(i32::MAX));
        let find = || -> Outcome<Encoder> {
            self.authorize_read(subject)?;
            let (_, SubjectVersion { id, .. }) = self.version(subject, number, false)?;
            self.parse(&self.by_id(id)?.source)?.into_encoder(id, message).map_err(Fault::invalid)
        };
        find().map_err(|fault| Failed(fault.status(), format!("cannot encode by {subject}: {}", fault.1)))
    }

    pub(super) fn parse(&self, source: &Source) -> Outcome<Schema> {
        let find = |reference: &Reference| match self.reads(&reference.subject) {
            true => self.schemas.referred(reference),
            false => Err(format!(
                "{} is not allowed `consume` on subject:{}",
                self.caller.principal, reference.subject
            )),
        };
        Schema::parse(source, &find).map_err(Fault::invalid)
    }

    pub(super) fn permits(&self, action: Action, subject: &str) -> bool {
        self.node.authorizer().permits(&self.caller, action, Resource::subject(subject))
    }

    /// The empty subject is the whole registry, which needs the right on the cluster.
    pub(super) fn authorize(&self, action: Action, subject: &str) -> Outcome<()> {
        let resource = if subject.is_empty() { Resource::CLUSTER } else { Resource::subject(subject) };
        Ok(self.node.authorizer().authorize(&self.caller, action, resource)?)
    }

    /// Serializers look schemas up, too.
    pub(super) fn reads(&self, subject: &str) -> bool {
        self.permits(Action::Consume, subject) || self.permits(Action::Produce, subject)
    }

    pub(super) fn reads_id(&self, id: i32) -> bool {
        self.schemas.subjects.uses_of(id).any(|(subject, _)| self.reads(subject))
    }

    pub(super) fn authorize_read(&self, subject: &str) -> Outcome<()> {
        if self.reads(subject) { Ok(()) } else { self.authorize(Action::Consume, subject) }
    }

    pub(super) fn by_id(&self, id: i32) -> Outcome<&RegisteredSchema> {
        let Some(schema) = self.schemas.by_id.get(&id) else { refuse!(NoSchema, "Schema {id} not found") };
        if let Some((subject, _)) = self.schemas.subjects.uses_of(id).next().filter(|_| !self.reads_id(id)) {
            // The log names the subject, and the answer does not.
            let _logged = self.authorize_read(subject);
            refuse!(
                Forbidden,
                "{} is not allowed `consume` on a subject of schema {id}",
                self.caller.principal
            );
        }
        Ok(schema)
    }

    pub(super) fn versions(
        &self,
        subject: &str,
        with_deleted: bool,
    ) -> impl DoubleEndedIterator<Item = (i32, SubjectVersion)> + use<'_> {
        let all = self.schemas.subjects.by_name.get(subject).into_iter().flatten();
        all.map(|(number, version)| (*number, *version)).filter(move |(_, it)| with_deleted || !it.is_deleted)
    }

    pub(super) fn version(
        &self,
        subject: &str,
        number: i32,
        with_deleted: bool,
    ) -> Outcome<(i32, SubjectVersion)> {
        match self.versions(subject, with_deleted).rfind(|(found, _)| [*found, LATEST].contains(&number)) {
            Some(found) => Ok(found),
            None if self.versions(subject, with_deleted).next().is_some() => {
                refuse!(NoVersion, "Version {number} not found.")
            }
            None => refuse!(NoSubject, "Subject '{subject}' not found."),
        }
    }

    pub(super) fn uses_of(&self, id: i32, with_deleted: bool) -> impl Iterator<Item = (&str, i32)> {
        let subjects = &self.schemas.subjects;
        let counts = move |version: SubjectVersion| with_deleted || !version.is_deleted;
        subjects
            .uses_of(id)
            .filter(move |(subject, number)| subjects.get(subject, *number).is_some_and(counts))
    }

    /// The ids of the schemas that have such a reference.
    pub(super) fn referrers(&self, is_meant: impl Fn(&Reference) -> bool) -> impl Iterator<Item = i32> {
        self.schemas
            .by_id
            .iter()
            .filter(move |(_, it)| it.source.references.iter().any(&is_meant))
            .map(|(id, _)| *id)
    }

    pub(super) fn level(&self, subject: &str) -> Compatibility {
        self.schemas.levels.get(subject).or(self.schemas.levels.get("")).copied().unwrap_or_default()
    }

    pub(super) fn mode(&self, subject: &str) -> RegistryMode {
        match self.schemas.modes.get("").copied().unwrap_or_default() {
            RegistryMode::ReadOnlyOverride => RegistryMode::ReadOnlyOverride,
            global => self.schemas.modes.get(subject).copied().unwrap_or(global),
        }
    }

    pub(super) fn check_writable(&self, subject: &str) -> Outcome<()> {
        if matches!(self.mode(subject), RegistryMode::ReadOnly | RegistryMode::ReadOnlyOverride) {
            refuse!(NotPermitted, "the mode of the subject or the registry is READONLY");
        }
        Ok(())
    }
}
