//! Reads the state of a table from a version of the namespace.

use futures_util::future::BoxFuture;
use proglog_partition::tier::Tier;
use proglog_table::{STATE_FILE, TableState};
use seekfs::View;

use super::error::Fallible;

pub(super) fn state_path(name: &str) -> String {
    format!("{name}/{STATE_FILE}")
}

/// `None` if the folder has none. It may be that of an earlier topic with this name.
pub(super) fn read_state<'a>(
    tier: &'a Tier,
    view: &'a View,
    name: &'a str,
) -> BoxFuture<'a, Fallible<Option<TableState>>> {
    Box::pin(async move {
        let decode =
            |bytes: &[u8]| TableState::decode(bytes).transpose().ok_or("it is not the state of a table");
        Ok(tier.whole(view, &state_path(name), decode).await?.transpose()?)
    })
}
