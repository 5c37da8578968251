//! Requests for one schema.

use std::sync::Arc;

use bytes::Bytes;
use proglog_node::meta::SchemaKey;
use proglog_schema::qualify;
use serde_json::json;

use super::asking::Asking;
use super::body::{body_of, json};
use super::described::Described;
use super::fault::{Outcome, refuse};
use super::named::Named;
use super::offered::{Offered, Sent};
use super::view::{LATEST, View};

/// The schema whose id or GUID is in the path.
pub(super) fn named_key(view: &View, named: &Named) -> Outcome<SchemaKey> {
    let key = view.key_of(named.id.expect("the route has an id"), &named.subject)?;
    view.schema(&key)?;
    Ok(key)
}

pub(super) async fn by_id(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        let key = view.key_of(named.id.expect("the route has an id"), &named.subject)?;
        let (subject, mut described) =
            (qualify(&key.context, &named.subject), Described::new(view, named, &key, view.schema(&key)?)?);
        if let Some(number) = view.schemas.use_by(&key, &subject).filter(|_| view.reads(&subject)) {
            described = described.at(&subject, view.version(&subject, number, true)?);
        }
        described.max_id = named.fetch_max_id.then_some(view.schemas.last_id);
        Ok(json(&described))
    };
    asking.read_by_id(look).await
}

pub(super) async fn text_by_id(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named: &Named| {
        let key = named_key(view, named)?;
        Ok(Described::new(view, named, &key, view.schema(&key)?)?.source.text)
    };
    asking.read_by_id(look).await
}

fn with_version(view: &View, named: &Named, answer: fn(Described<'_>) -> String) -> Outcome<String> {
    let subject = &view.locate_subject(&named.subject);
    view.authorize_read(subject)?;
    let version = view.version(subject, named.version.unwrap_or(LATEST), named.deleted)?;
    Described::version(view, named, subject, version).map(answer)
}

pub(super) async fn version(asking: Asking) -> Outcome<String> {
    asking.read(|view, named| with_version(view, named, |described| json(&described))).await
}

pub(super) async fn text(asking: Asking) -> Outcome<String> {
    asking.read(|view, named| with_version(view, named, |described| described.source.text)).await
}

/// The latest version that has all these properties.
pub(super) async fn by_metadata(asking: Asking) -> Outcome<String> {
    let look = |view: &View, named @ Named { subject, properties, deleted, .. }: &Named| {
        view.authorize_read(subject)?;
        view.version(subject, LATEST, *deleted)?;
        let found = view.versions(subject, *deleted).rfind(|(_, version)| {
            let contract = &view.schema_of(subject, *version).contract;
            contract.metadata.is_some()
                && properties.iter().all(|(key, value)| contract.property(key) == Some(value))
        });
        let Some(version) = found else { refuse!(NoSchema, "Schema not found") };
        Ok(json(&Described::version(view, named, subject, version)?))
    };
    asking.read(look).await
}

pub(super) async fn look_up(asking: Asking, body: Bytes) -> Outcome<String> {
    let look = move |view: &View, named: &Named| {
        let subject = &view.locate_subject(&named.subject);
        view.authorize_read(subject)?;
        view.version(subject, LATEST, named.deleted)?;
        let offered = Offered::new(view, subject, &body_of::<Sent>(&body)?, true)?;
        let contracts = [offered.contract.clone(), offered.contract_for_new_version(view, subject)];
        let Some(version) = offered.find(view, subject, &contracts, || view.versions(subject, named.deleted))
        else {
            offered.parsed()?;
            refuse!(NoSchema, "Schema not found")
        };
        Ok(json(&Described::version(view, named, subject, version)?))
    };
    asking.parse(Arc::new(look)).await
}

pub(super) async fn cluster_id(asking: Asking) -> Outcome<String> {
    let look = |view: &View, _: &Named| {
        let clusters = json!({"kafka-cluster": view.node.identity().cluster_id, "schema-registry-cluster": "schema-registry"});
        Ok(json!({"id": "", "scope": {"path": [], "clusters": clusters}}).to_string())
    };
    asking.read(look).await
}
