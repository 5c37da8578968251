//! The files of `lsfs up`: the doors of seekfs, with the users and rules of the node.

use std::path::Path;
use std::sync::Arc;

use axum::http::Extensions;
use proglog::doors::{OtherDoors, Signers};
use seekfs_server::s3::Gate;

struct Users(Signers);

impl Gate for Users {
    fn checks_signatures(&self) -> bool {
        self.0.are_there()
    }

    fn secret(&self, access_key: &str) -> Option<String> {
        Some(self.0.secret(access_key))
    }

    fn admit(&self, request: &Extensions, signer: Option<&str>, bucket: Option<&str>) -> Result<(), String> {
        self.0.admit(request, signer, bucket).map_err(|denied| denied.to_string())
    }

    fn advice(&self) -> &'static str {
        "S3 clients sign with what `proglog user s3-key NAME` prints"
    }

    fn shows(&self, request: &Extensions, signer: Option<&str>, bucket: &str) -> bool {
        self.0.permits(request, signer, bucket)
    }
}

/// The doors to the files in the directory of a node.
pub(crate) fn doors(data_dir: &Path, signers: Signers) -> anyhow::Result<OtherDoors> {
    let (routes, buckets) = seekfs_server::node::doors(data_dir, Arc::new(Users(signers)))?;
    Ok(OtherDoors { routes, buckets: Some(buckets) })
}
