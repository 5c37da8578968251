//! The registry at one revision, as one caller may see it.

use std::sync::Arc;

use proglog_node::access::{Action, Caller, Resource};
use proglog_node::meta::{
    CONTRACT_LEVEL, RegisteredSchema, RegistryMode, SchemaKey, Schemas, SubjectVersion,
};
use proglog_node::node::Node;
use proglog_schema::{
    Compatibility, Config, Encoder, GLOBAL_CONTEXT, Reference, Schema, SchemaId, Source, context_of, qualify,
};

use super::fault::{Code, Fault, Outcome, refuse};
use crate::doors::http::Failed;

/// As a version's number.
pub(super) const LATEST: i32 = -1;

pub(in crate::doors) struct View {
    pub(super) node: Arc<Node>,
    caller: Arc<Caller>,
    pub(super) schemas: Arc<Schemas>,
    /// Whether all nodes read the layout of level 12.
    pub(super) has_contracts: bool,
}

/// Whether a name is a context alone. The empty one is the default context.
pub(super) fn is_context(subject: &str) -> bool {
    subject == context_of(subject)
}

/// Where the settings of a subject come from, the nearest first.
fn scopes(subject: &str) -> [&str; 3] {
    [subject, context_of(subject), GLOBAL_CONTEXT]
}

impl View {
    pub(in crate::doors) fn new(node: &Arc<Node>, caller: &Arc<Caller>) -> View {
        let (schemas, level) = node.meta().read(|state| (Arc::clone(state.schemas()), state.level()));
        View {
            node: Arc::clone(node),
            caller: Arc::clone(caller),
            schemas,
            has_contracts: level >= CONTRACT_LEVEL,
        }
    }

    /// The schema that a record of `subject` names, with its numeric id. `None` if there is none.
    pub(in crate::doors) fn load(
        &self,
        id: SchemaId,
        subject: &str,
    ) -> Option<Result<(i32, Schema), String>> {
        let load = |key: SchemaKey| match self.reads_schema(&key) {
            true => Ok((key.id, self.parse_stored(&key).map_err(|fault| fault.1)?)),
            false => Err(format!("{} is not allowed `consume` on its subject", self.caller.principal)),
        };
        Some(self.locate_schema(id, subject).transpose()?.and_then(load))
    }

    /// Encodes records by a version of a subject, by default the latest.
    pub(in crate::doors) fn encoder(
        &self,
        subject: &str,
        version: Option<u32>,
        message: Option<&str>,
        skips_rules: bool,
    ) -> Result<Encoder, Failed> {
        let number = version.map_or(LATEST, |number| i32::try_from(number).unwrap_or(i32::MAX));
        let find = || -> Outcome<Encoder> {
            let subject = qualify("", subject);
            self.authorize_read(&subject)?;
            let subject = &self.locate_subject(&self.alias_of(&subject).unwrap_or(subject));
            self.authorize_read(subject)?;
            let key = SchemaKey::new(self.version(subject, number, false)?.1.id, subject);
            if let Err(reason) = self.schema(&key)?.contract.check_no_write_rules()
                && !skips_rules
            {
                refuse!(NotPermitted, "{reason}; skip_rules writes the records without them");
            }
            self.parse_stored(&key)?.into_encoder(key.id, message).map_err(Fault::invalid)
        };
        find().map_err(|fault| Failed(fault.status(), format!("cannot encode by {subject}: {}", fault.1)))
    }

    /// Parses a schema whose references are in the context of `subject`.
    pub(super) fn parse(&self, source: Source, subject: &str) -> Outcome<Schema> {
        let find = |reference: &Reference| match self.reads(&reference.subject) {
            true => self.schemas.referred(reference),
            false => Err(format!(
                "{} is not allowed `consume` on subject:{}",
                self.caller.principal, reference.subject
            )),
        };
        Schema::parse(&source.qualified(subject), &find).map_err(Fault::invalid)
    }

    fn parse_stored(&self, key: &SchemaKey) -> Outcome<Schema> {
        self.parse(self.schema(key)?.source().map_err(Fault::damaged)?, &key.context)
    }

    /// Parses a version that the caller may read.
    pub(super) fn parse_version(&self, subject: &str, version: SubjectVersion) -> Outcome<Schema> {
        self.parse(self.schema_of(subject, version).source().map_err(Fault::damaged)?, subject)
    }

    pub(super) fn permits(&self, action: Action, subject: &str) -> bool {
        self.node.authorizer().permits(&self.caller, action, Resource::subject(subject))
    }

    /// A whole context needs the right on the cluster.
    pub(super) fn authorize(&self, action: Action, subject: &str) -> Outcome<()> {
        let resource = if is_context(subject) { Resource::CLUSTER } else { Resource::subject(subject) };
        Ok(self.node.authorizer().authorize(&self.caller, action, resource)?)
    }

    /// Serializers look schemas up, too.
    pub(super) fn reads(&self, subject: &str) -> bool {
        self.permits(Action::Consume, subject) || self.permits(Action::Produce, subject)
    }

    pub(super) fn reads_schema(&self, key: &SchemaKey) -> bool {
        self.schemas.uses_of(key).any(|(subject, _)| self.reads(subject))
    }

    pub(super) fn authorize_read(&self, subject: &str) -> Outcome<()> {
        if self.reads(subject) { Ok(()) } else { self.authorize(Action::Consume, subject) }
    }

    /// Several contexts can have a GUID, and the caller may read only some of them.
    fn locate_schema(&self, id: SchemaId, subject: &str) -> Result<Option<SchemaKey>, String> {
        let found = self.schemas.find(id, subject)?;
        Ok(match id {
            SchemaId::Guid(guid) if found.as_ref().is_some_and(|key| !self.reads_schema(key)) => {
                self.schemas.with_guid(guid).find(|key| self.reads_schema(key)).cloned().or(found)
            }
            _ => found,
        })
    }

    pub(super) fn key_of(&self, id: SchemaId, subject: &str) -> Outcome<SchemaKey> {
        match self.locate_schema(id, subject) {
            Ok(Some(key)) => Ok(key),
            Ok(None) => refuse!(NoSchema, "Schema {id} not found"),
            Err(reason) => Err(Fault(Code::NoSchema, reason)),
        }
    }

    pub(super) fn schema(&self, key: &SchemaKey) -> Outcome<&RegisteredSchema> {
        let id = key.id;
        let Some(schema) = self.schemas.get(key) else { refuse!(NoSchema, "Schema {id} not found") };
        if let Some((subject, _)) = self.schemas.uses_of(key).next().filter(|_| !self.reads_schema(key)) {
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

    /// The schema of a version that the caller may read.
    pub(super) fn schema_of(&self, subject: &str, version: SubjectVersion) -> &RegisteredSchema {
        self.schemas
            .get(&SchemaKey::new(version.id, subject))
            .expect("a schema stays as long as a version has it")
    }

    pub(super) fn alias_of(&self, subject: &str) -> Option<String> {
        let alias = self.schemas.configs.get(subject)?.alias.as_deref().filter(|alias| !alias.is_empty())?;
        Some(qualify(subject, alias))
    }

    /// As in Confluent's registry, a reader that names no context also finds a subject that only another context has.
    pub(super) fn locate_subject(&self, subject: &str) -> String {
        let is_there = |name: &str| self.versions(name, true).next().is_some();
        let mut elsewhere = self.schemas.contexts().map(|context| qualify(context, subject));
        let found = (!is_there(subject) && self.reads(subject))
            .then(|| elsewhere.find(|name| is_there(name) && self.reads(name)));
        found.flatten().unwrap_or_else(|| subject.to_string())
    }

    pub(super) fn versions(
        &self,
        subject: &str,
        with_deleted: bool,
    ) -> impl DoubleEndedIterator<Item = (i32, SubjectVersion)> + use<'_> {
        self.schemas.versions_of(subject).filter(move |(_, it)| with_deleted || !it.is_deleted)
    }

    pub(super) fn version(
        &self,
        subject: &str,
        number: i32,
        with_deleted: bool,
    ) -> Outcome<(i32, SubjectVersion)> {
        let Some(latest) = self.versions(subject, with_deleted).next_back() else {
            refuse!(NoSubject, "Subject '{subject}' not found.")
        };
        match self.schemas.version(subject, number).filter(|it| with_deleted || !it.is_deleted) {
            Some(version) => Ok((number, version)),
            None if number == LATEST => Ok(latest),
            None => refuse!(NoVersion, "Version {number} not found."),
        }
    }

    pub(super) fn uses_of<'a>(
        &'a self,
        key: &SchemaKey,
        with_deleted: bool,
    ) -> impl Iterator<Item = (&'a str, i32)> + use<'a> {
        let counts = move |version: SubjectVersion| with_deleted || !version.is_deleted;
        self.schemas
            .uses_of(key)
            .filter(move |(subject, number)| self.schemas.version(subject, *number).is_some_and(counts))
    }

    pub(super) fn level(&self, subject: &str) -> Compatibility {
        scopes(subject)
            .into_iter()
            .find_map(|scope| self.schemas.levels.get(scope))
            .copied()
            .unwrap_or_default()
    }

    /// Whether a subject or a context has a level or another setting.
    pub(super) fn has_own_config(&self, scope: &str) -> bool {
        self.schemas.levels.get(scope).is_some() || self.schemas.configs.get(scope).is_some()
    }

    pub(super) fn own_config(&self, scope: &str) -> Config {
        self.schemas.configs.get(scope).map(|config| Config::clone(config)).unwrap_or_default()
    }

    /// The settings in force.
    pub(super) fn config(&self, subject: &str) -> Config {
        let configs = scopes(subject).into_iter().filter(|scope| self.has_own_config(scope));
        configs
            .map(|scope| self.own_config(scope))
            .reduce(|inner, outer| inner.inheriting(&outer))
            .unwrap_or_default()
    }

    pub(super) fn mode(&self, subject: &str) -> RegistryMode {
        let modes = scopes(subject).map(|scope| self.schemas.modes.get(scope).copied());
        let overriding = Some(RegistryMode::ReadOnlyOverride);
        let is_overridden = modes.contains(&overriding) || self.schemas.modes.get("").copied() == overriding;
        overriding.filter(|_| is_overridden).or(modes.into_iter().flatten().next()).unwrap_or_default()
    }

    pub(super) fn check_writable(&self, subject: &str) -> Outcome<()> {
        if matches!(self.mode(subject), RegistryMode::ReadOnly | RegistryMode::ReadOnlyOverride) {
            refuse!(NotPermitted, "the mode of the subject or the registry is READONLY");
        }
        Ok(())
    }

    /// Refuses what only the layout of level 12 can keep.
    pub(super) fn require_contracts(&self, what: &str) -> Outcome<()> {
        if !self.has_contracts {
            refuse!(NotPermitted, "{what} need level {CONTRACT_LEVEL}: upgrade all nodes first");
        }
        Ok(())
    }
}
