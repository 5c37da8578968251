//! The files of `lsfs up`: the doors of seekfs, with the users and rules of the node.

use std::sync::Arc;

use axum::http::Extensions;
use futures_util::future::BoxFuture;
use proglog::doors::{FileRights, OtherDoors, Signers};
use proglog::tier::StoreOptions;
use seekfs::View;
use seekfs::manifest::Tree;
use seekfs_server::paths::{PathRules, Paths};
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
        "S3 clients sign with what `lsfs user s3-key NAME` prints"
    }

    fn shows(&self, request: &Extensions, signer: Option<&str>, bucket: &str) -> bool {
        self.0.permits(request, signer, bucket)
    }

    fn paths(&self, request: &Extensions, signer: Option<&str>) -> Paths {
        Paths(Some(Arc::new(Rights(self.0.rights(request, signer)))))
    }

    fn hides(&self, namespace: &str, version: &Tree) -> bool {
        self.0.is_of_other_cluster(namespace, version)
    }

    fn announces_files(&self, namespace: &str) -> bool {
        self.0.has_tables(namespace)
    }

    fn note_damage(&self, path: &str) {
        self.0.note_damage(path);
    }
}

struct Rights(FileRights);

impl PathRules for Rights {
    fn admit(&self, namespace: &str, path: &str) -> Result<(), String> {
        self.0.admit(namespace, path).map_err(|denied| denied.to_string())
    }

    fn readmit(&self, namespace: &str, path: &str) -> Result<(), String> {
        self.0.readmit(namespace, path).map_err(|denied| denied.to_string())
    }

    fn shows(&self, namespace: &str, path: &str) -> bool {
        self.0.shows(namespace, path)
    }

    fn may_hide(&self, namespace: &str, path: &str) -> bool {
        self.0.may_hide(namespace, path)
    }

    fn hides<'a>(
        &'a self,
        namespace: &'a str,
        version: &'a View,
        path: &'a str,
    ) -> BoxFuture<'a, seekfs::Result<bool>> {
        self.0.hides(namespace, version, path)
    }
}

/// The doors to the files in the store of a node.
pub(crate) fn doors(store: &StoreOptions, signers: Signers) -> anyhow::Result<OtherDoors> {
    let users = Arc::new(Users(signers.clone()));
    let (routes, buckets, cache) = seekfs_server::node::doors_and_cache(&store.url, users)?;
    let routes = signers.report_cache(cache, routes);
    Ok(OtherDoors { routes, buckets: Some(buckets), parts: vec!["files"] })
}
