//! What a registry holds, and how two registries differ.

use std::collections::{BTreeMap, BTreeSet};

use lsfs_terminal::progress;
use proglog_schema::{Config, GLOBAL_CONTEXT, Schema, context_of, qualify};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::registry::Registry;
use crate::cli::columns::in_line;
use crate::cli::http::in_path;
use crate::cli::schema::client::{Version, subject_path};

/// The schemas in a page, when they are listed for their aliases.
const PAGE_SCHEMAS: usize = 50;

/// The settings of a subject or a context.
#[derive(Deserialize)]
pub(super) struct Settings {
    #[serde(rename = "compatibilityLevel")]
    level: Option<String>,
    #[serde(flatten)]
    config: Config,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

/// Where the contents of a registry are. Some of it cannot be listed, so both registries are read at the names of the source.
#[derive(Default)]
pub(super) struct Names {
    pub(super) subjects: BTreeSet<String>,
    /// As prefixes of subjects. The default context is empty.
    pub(super) contexts: BTreeSet<String>,
    aliases: BTreeSet<String>,
}

#[derive(Default)]
pub(super) struct Contents {
    /// By subject and number, each with whether it is deleted.
    pub(super) versions: BTreeMap<(String, i32), (Version, bool)>,
    /// By subject or context.
    pub(super) settings: BTreeMap<String, Settings>,
    /// Those of subjects only: a context is mostly read-only just for the migration.
    pub(super) modes: BTreeMap<String, String>,
}

/// The path of a setting of a subject or a context.
pub(super) fn scope_path(setting: &str, scope: &str) -> String {
    if scope.is_empty() { format!("/{setting}") } else { format!("/{setting}/{}", in_path(scope)) }
}

pub(super) async fn mode_of(registry: &mut Registry<'_>, scope: &str) -> anyhow::Result<Option<String>> {
    let answer: Option<Value> = registry.find_optional(&scope_path("mode", scope)).await?;
    Ok(answer.and_then(|answer| answer["mode"].as_str().map(str::to_string)))
}

fn is_unset(value: &Value) -> bool {
    matches!(value, Value::Null | Value::Bool(false))
}

impl Settings {
    /// The request that makes a registry have exactly these, as far as they are known.
    pub(super) fn to_request(&self) -> Value {
        let mut settings = self.config.to_json();
        settings.insert("compatibility".to_string(), self.level.clone().into());
        settings.into()
    }

    /// The names of those that differ.
    fn differences(&self, other: &Settings) -> Vec<String> {
        let (own, others) = (self.config.to_json(), other.config.to_json());
        let differs = |name: &&String| {
            own[*name] != others[*name] && !(is_unset(&own[*name]) && is_unset(&others[*name]))
        };
        let unknown = self.unknown.iter().filter(|(_, value)| !is_unset(value)).map(|(name, _)| name);
        let level = (self.level.is_some() && self.level != other.level).then(|| "compatibility".to_string());
        level.into_iter().chain(own.keys().filter(differs).chain(unknown).map(|name| in_line(name))).collect()
    }
}

impl Names {
    pub(super) async fn read(source: &mut Registry<'_>) -> anyhow::Result<Names> {
        let mut names = Names::default();
        names.add_subjects(source, "").await?;
        let listed: Vec<String> = source.find_optional("/contexts").await?.unwrap_or_default();
        names
            .contexts
            .extend(listed.iter().map(|name| qualify("", &format!(":.{}:", name.trim_start_matches('.')))));
        for context in names.contexts.clone().iter().filter(|context| !context.is_empty()) {
            names.add_subjects(source, &format!("&subjectPrefix={}", in_path(context))).await?;
        }
        names.contexts.extend(names.subjects.iter().map(|subject| context_of(subject).to_string()));
        names.contexts.insert(String::new());
        names.add_aliases(source).await?;
        Ok(names)
    }

    /// Confluent's registry lists at most 20,000 at once, and others ignore the offset.
    async fn add_subjects(&mut self, source: &mut Registry<'_>, query: &str) -> anyhow::Result<()> {
        let first = format!("/subjects?deleted=true{query}");
        let mut listed = BTreeSet::<String>::from_iter(source.get::<Vec<String>>(&first).await?);
        loop {
            let count = listed.len();
            let page: Option<Vec<String>> = source.find_optional(&format!("{first}&offset={count}")).await?;
            listed.extend(page.into_iter().flatten());
            if listed.len() == count {
                self.subjects.extend(listed);
                return Ok(());
            }
        }
    }

    /// The subjects that the target has beside these. They may be its own, or have been deleted in the source.
    pub(super) async fn other_subjects(&self, target: &mut Registry<'_>) -> anyhow::Result<Vec<String>> {
        let all: Vec<String> = target.get("/subjects").await?;
        Ok(all.into_iter().filter(|subject| !self.subjects.contains(subject)).collect())
    }

    /// Adds the aliases that a registry has for these subjects. They have no versions, so only the list of schemas names them.
    pub(super) async fn add_aliases(&mut self, source: &mut Registry<'_>) -> anyhow::Result<()> {
        #[derive(Deserialize)]
        struct Listed {
            subject: String,
            aliases: Option<Vec<String>>,
        }

        let mut seen = BTreeSet::new();
        loop {
            let count = seen.len();
            let path = format!(
                "/schemas?aliases=true&latestOnly=true&subjectPrefix=:*:&offset={count}&limit={PAGE_SCHEMAS}"
            );
            for Listed { subject, aliases } in
                source.find_optional::<Vec<_>>(&path).await?.unwrap_or_default()
            {
                self.aliases
                    .extend(aliases.into_iter().flatten().filter(|_| self.subjects.contains(&subject)));
                seen.insert(subject);
            }
            if seen.len() == count {
                return Ok(());
            }
        }
    }
}

impl Contents {
    pub(super) async fn read(
        registry: &mut Registry<'_>,
        names: &Names,
        label: &'static str,
    ) -> anyhow::Result<Contents> {
        let mut contents = Contents::default();
        for subject in progress::counter(label, names.subjects.len()).wrap_iter(names.subjects.iter()) {
            contents.add_settings(registry, subject, "").await?;
            match contents.settings.get(subject).and_then(|settings| settings.config.alias.as_deref()) {
                None | Some("") => contents.add_versions(registry, subject).await?,
                Some(_) => contents.add_hidden_versions(registry, subject).await?,
            }
            contents.modes.extend(mode_of(registry, subject).await?.map(|mode| (subject.clone(), mode)));
        }
        // Some registries answer with their own mode for each subject.
        let common = mode_of(registry, "").await?;
        let has_one_mode =
            names.subjects.iter().all(|subject| contents.modes.get(subject) == common.as_ref());
        if has_one_mode && matches!(registry, Registry::Source(_)) {
            contents.modes.clear();
        }
        for scope in names.aliases.iter().chain(&names.contexts).map(String::as_str).chain([GLOBAL_CONTEXT]) {
            contents
                .add_settings(registry, scope, if scope.is_empty() { "?defaultToGlobal=true" } else { "" })
                .await?;
        }
        Ok(contents)
    }

    async fn add_versions(&mut self, registry: &mut Registry<'_>, subject: &str) -> anyhow::Result<()> {
        let path = subject_path(subject) + "/versions";
        let all = format!("{path}?deleted=true");
        let all: Vec<i32> = match registry {
            Registry::Source(_) => registry.get(&all).await?,
            // It lacks a subject that it has refused.
            Registry::Target(_) => registry.find_optional(&all).await?.unwrap_or_default(),
        };
        let live: BTreeSet<i32> =
            if all.is_empty() { None } else { registry.find(&path).await? }.unwrap_or_default();
        for number in all {
            let version = registry.get(&format!("{path}/{number}?deleted=true")).await?;
            let version = Version { subject: subject.to_string(), ..version };
            self.versions.insert((subject.to_string(), number), (version, !live.contains(&number)));
        }
        Ok(())
    }

    /// The routes of a subject with an alias lead to the other subject, but its own ids still name schemas.
    async fn add_hidden_versions(
        &mut self,
        registry: &mut Registry<'_>,
        subject: &str,
    ) -> anyhow::Result<()> {
        for is_deleted in [true, false] {
            let path = format!("/schemas?subjectPrefix={}&deleted={is_deleted}", in_path(subject));
            for version in
                registry.get::<Vec<Version>>(&path).await?.into_iter().filter(|it| it.subject == subject)
            {
                self.versions.insert((subject.to_string(), version.version), (version, is_deleted));
            }
        }
        Ok(())
    }

    async fn add_settings(
        &mut self,
        registry: &mut Registry<'_>,
        scope: &str,
        query: &str,
    ) -> anyhow::Result<()> {
        let settings = registry.find_optional(&(scope_path("config", scope) + query)).await?;
        self.settings.extend(settings.map(|settings| (scope.to_string(), settings)));
        Ok(())
    }

    /// How many of its versions `copy` has exactly, and a sentence for each difference.
    pub(super) fn compare(&self, copy: &Contents) -> (usize, Vec<String>) {
        let named = |(subject, number): &(String, i32)| format!("version {number} of {}", in_line(subject));
        let mut differences = Vec::from_iter(self.versions.iter().filter_map(|(key, original)| {
            let difference =
                copy.versions.get(key).map_or(Some("is missing here"), |it| difference(original, it))?;
            Some(format!("{} {difference}", named(key)))
        }));
        let exact = self.versions.len() - differences.len();
        let extra = copy
            .versions
            .iter()
            .filter(|(key, (_, is_deleted))| !is_deleted && !self.versions.contains_key(key));
        differences.extend(extra.map(|(key, _)| format!("{} exists only here", named(key))));

        let scope_name =
            |scope: &str| if scope.is_empty() { "the registry".to_string() } else { in_line(scope) };
        for scope in BTreeSet::from_iter(self.settings.keys().chain(copy.settings.keys())) {
            let difference = match (self.settings.get(scope), copy.settings.get(scope)) {
                (Some(original), Some(copied)) => {
                    Some(original.differences(copied).join(", ")).filter(|names| !names.is_empty())
                }
                (Some(_), None) => Some("they are missing here".to_string()),
                // These two always have settings here.
                (None, _) if scope.is_empty() || scope == GLOBAL_CONTEXT => None,
                (None, _) => Some("they exist only here".to_string()),
            };
            differences.extend(
                difference.map(|what| format!("the settings of {} differ: {what}", scope_name(scope))),
            );
        }
        let subjects = BTreeSet::from_iter(self.modes.keys().chain(copy.modes.keys()));
        let in_other_mode =
            subjects.into_iter().filter(|subject| self.modes.get(*subject) != copy.modes.get(*subject));
        differences
            .extend(in_other_mode.map(|subject| format!("{} has another mode here", in_line(subject))));
        (exact, differences)
    }
}

fn difference(
    (original, is_deleted): &(Version, bool),
    (copy, is_copy_deleted): &(Version, bool),
) -> Option<&'static str> {
    let (source, copied) = (&original.source, &copy.source);
    let has_references = source.references.len() == copied.references.len()
        && source.references.iter().all(|reference| copied.references.contains(reference));
    let has_text =
        source.text == copied.text || Schema::unparsed_digest(source) == Schema::unparsed_digest(copied);
    let [contract, copied_contract] = [original, copy].map(|it| it.contract.clone().without_empty_parts());
    [
        (original.id == copy.id, "has another id here"),
        (source.format == copied.format && has_text, "has another schema here"),
        (has_references, "has other references here"),
        (contract == copied_contract, "has other metadata or rules here"),
        (original.guid.is_none() || original.guid == copy.guid, "has another GUID here"),
        (is_deleted == is_copy_deleted, "is deleted in only one of the registries"),
    ]
    .into_iter()
    .find_map(|(is_same, difference)| (!is_same).then_some(difference))
}
