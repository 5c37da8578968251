//! Whether a subject allows a schema as its next version.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proglog_node::meta::SubjectVersion;
use proglog_schema::{Contract, Schema};
use serde_json::json;

use super::asking::Asking;
use super::body::body_of;
use super::fault::{Code, Fault, Outcome, refuse};
use super::named::Named;
use super::offered::Offered;
use super::view::{LATEST, View};

/// No further version is compared after this time.
const CHECK_TIME: Duration = Duration::from_secs(10);
const REASONS_MAX: usize = 10;
/// Its value lists the names that no field may have.
const RESERVED_PROPERTY: &str = "confluent:reserved";

/// The schema, if it passes the checks for a new one.
pub(super) fn validated<'a>(view: &View, subject: &str, offered: &'a Offered) -> Outcome<&'a Schema> {
    let schema = offered.parsed()?;
    if view.config(subject).validate_new_schemas != Some(false) {
        schema.check_defaults().map_err(Fault::invalid)?;
    }
    Ok(schema)
}

fn reserved_names(contract: &Contract) -> BTreeSet<&str> {
    let names = contract.property(RESERVED_PROPERTY).unwrap_or_default().split(',');
    names.map(str::trim).filter(|name| !name.is_empty()).collect()
}

/// Why the settings of a subject do not allow a schema after these versions.
pub(super) fn objections(
    view: &View,
    subject: &str,
    (schema, contract): (&Schema, &Contract),
    versions: impl DoubleEndedIterator<Item = (i32, SubjectVersion)>,
) -> Outcome<Vec<String>> {
    let (level, config, begun) = (view.level(subject), view.config(subject), Instant::now());
    let (mut newest_first, mut reasons) = (versions.rev().peekable(), Vec::new());
    let contract_of = |version: &SubjectVersion| &view.schema_of(subject, *version).contract;
    if config.validate_fields == Some(true) {
        let reserved = reserved_names(contract);
        let before = newest_first.peek().map(|(_, it)| reserved_names(contract_of(it))).unwrap_or_default();
        let freed =
            before.difference(&reserved).map(|name| format!("the field {name:.80} is no longer reserved"));
        let used = reserved
            .iter()
            .filter(|name| schema.has_field(name))
            .map(|name| format!("the field {name:.80} is reserved"));
        reasons.extend(freed.chain(used).take(REASONS_MAX));
    }
    let is_in_group = |(_, version): &(i32, SubjectVersion)| {
        config
            .compatibility_group
            .as_ref()
            .is_none_or(|name| contract_of(version).property(name) == contract.property(name))
    };
    for (number, version) in newest_first.filter(is_in_group).take(level.reach()) {
        if begun.elapsed() > CHECK_TIME {
            refuse!(
                Timeout,
                "the versions of {subject} take too long to compare: delete old ones, or use a level that is not transitive"
            );
        }
        let old = view.parse_version(subject, version).map_err(|Fault(code, reason)| {
            Fault(code, format!("version {number} of {subject} cannot be compared, so only the level NONE allows a new one: {reason}"))
        })?;
        if level.is_backward()
            && let Err(reason) = schema.reads(&old)
        {
            reasons.push(format!("the new schema cannot read version {number}: {reason}"));
        }
        if level.is_forward()
            && let Err(reason) = old.reads(schema)
        {
            reasons.push(format!("version {number} cannot read the new schema: {reason}"));
        }
        if reasons.len() >= REASONS_MAX {
            break;
        }
    }
    Ok(reasons)
}

pub(super) async fn check(asking: Asking, body: Bytes) -> Outcome<String> {
    let look = move |view: &View, Named { subject, version, verbose, .. }: &Named| {
        view.authorize_read(subject)?;
        let versions = match version.map(|number| (number, view.version(subject, number, false))) {
            None | Some((LATEST, Err(_))) => Vec::from_iter(view.versions(subject, false)),
            Some((_, Ok(one))) => vec![one],
            Some((number, Err(_))) => refuse!(NoVersion, "Version {number} not found."),
        };
        let offered = Offered::new(view, subject, &body_of(&body)?, false);
        let messages = match offered.and_then(|it| validated(view, subject, &it).map(drop).map(|()| it)) {
            Err(Fault(Code::InvalidSchema, reason)) if *verbose => vec![reason],
            Err(fault) => return Err(fault),
            Ok(offered) => {
                let contract = offered.contract_for_new_version(view, subject);
                objections(view, subject, (offered.parsed()?, &contract), versions.into_iter())?
            }
        };
        let mut answer = json!({"is_compatible": messages.is_empty()});
        if *verbose {
            answer["messages"] = messages.into();
        }
        Ok(answer.to_string())
    };
    asking.parse(Arc::new(look)).await
}
