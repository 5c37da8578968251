//! Keeps the topic `_audit` up to date.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use crate::meta::MetaLog;
use crate::node::security::Authorizer;
use crate::node::security::denials::REPORT_EVERY;

const WRITE_EVERY: Duration = Duration::from_millis(500);

/// Writes the topic as long as the node is open.
pub(super) async fn keep_audit(authorizer: Arc<Authorizer>, meta: Arc<MetaLog>) {
    loop {
        sleep(WRITE_EVERY).await;
        if meta.leading_term().is_some() {
            if !meta.read(|state| state.events().have_begun()) {
                let _tried_again = meta.write_event(json!({"event": "audit.begin"})).await;
            }
            authorizer.copy_changes().await;
        }
        authorizer.report_denials(REPORT_EVERY).await;
    }
}
