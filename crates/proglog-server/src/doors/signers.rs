//! Users and rules for an S3 door that another part of the program has on this port.
//!
//! Only that door can check a signature, and only it knows which bucket a request is about. So its requests pass the guard without a
//! name, and it asks here before it answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{Extensions, StatusCode, Version, header};
use axum::middleware::Next;
use axum::response::Response;
use console::Sites;
use futures_util::future::BoxFuture;
use proglog_node::access::{
    Action, Caller, Denied, Proof, Resource, ResourceKind, Secret, decode_user, encode_user,
};
use proglog_node::node::Node;
use proglog_partition::tier::topic_of;
use proglog_replication::metrics::CacheReport;
use seekfs::manifest::Tree;
use seekfs::{SeekFs, View};

use super::guard::{is_grpc, of_other_site, rules_unknown, unknown};
use super::lobby::Seat;
use super::origins::Origins;

/// S3 keys that have the rights of a caller, and end with the token or password that it has shown. `None` if it has shown neither:
/// they would outlive a console session, and a certificate or an OIDC token need not be of the user that has its name.
pub(super) fn own_keys(node: &Node, caller: &Caller) -> Option<(String, String)> {
    let Proof::Secret(salt) = caller.proof else { return None };
    let (secret, proved) = node.authorizer().s3_secret_by(&caller.principal, Some(salt));
    proved.map(|_| (format!("{}~{:032x}", encode_user(&caller.principal), u128::from_be_bytes(salt)), secret))
}

/// The user of an access key, its S3 secret, and the token or password that it stands for.
///
/// The key is `USER` for the oldest valid one, or `USER~SALT` from [`own_keys`].
fn look_up(node: &Node, access_key: &str) -> (String, String, Option<Secret>) {
    let salted = access_key
        .rsplit_once('~')
        .filter(|(_, salt)| salt.len() == 32)
        .and_then(|(user, salt)| Some((user, Some(u128::from_str_radix(salt, 16).ok()?.to_be_bytes()))));
    let (user, salt) = salted.unwrap_or((access_key, None));
    let user = decode_user(user);
    let (secret, proved) = node.authorizer().s3_secret_by(&user, salt);
    (user, secret, proved)
}

/// The users of a node, as an S3 door needs them. The access key of a user is its name, or one that the catalog has given out.
#[derive(Clone)]
pub struct Signers(Arc<Node>, Arc<Origins>);

/// Whether the door has asked about a request. If it refuses one without, the signature was wrong.
#[derive(Clone, Default)]
struct WasAsked(Arc<AtomicBool>);

/// Says when the server stops. Requests for the routes of other parts have it.
#[derive(Clone)]
pub(super) struct Stopping(pub(super) tokio::sync::watch::Receiver<bool>);

impl Signers {
    /// Those of a node.
    pub fn new(node: Arc<Node>) -> Signers {
        Signers(node, Arc::default())
    }

    /// Adds a cache to the node's metrics for as long as the returned routes exist.
    #[doc(hidden)]
    pub fn report_cache(&self, cache: SeekFs, routes: Router) -> Router {
        let report: Arc<CacheReport> = Arc::new(move || cache.metrics());
        self.0.metrics().file_cache.get_or_init(|| Arc::downgrade(&report));
        routes.layer(Extension(report))
    }

    /// Whether there is any user.
    pub fn are_there(&self) -> bool {
        self.0.meta().read(|state| !state.access().users().is_empty())
    }

    /// The S3 secret of a user. For one that has none it is one that nobody knows, so strangers cannot look for users.
    pub fn secret(&self, user: &str) -> String {
        look_up(&self.0, user).1
    }

    /// The user that has signed, else the caller of the connection.
    fn caller(&self, request: &Extensions, signer: Option<&str>) -> Result<Arc<Caller>, Denied> {
        request.get::<WasAsked>().inspect(|asked| asked.0.store(true, Ordering::Relaxed));
        let connected = request.get::<Arc<Caller>>().ok_or(Denied::Nameless)?;
        let logins = connected.logins;
        let caller = match signer {
            // An S3 secret stands for a password or a token.
            Some(_) if !(logins.scram || logins.plain || logins.oauthbearer) => {
                self.0.authorizer().deny_login(connected, "this listener does not accept S3 signatures");
                return Err(Denied::Wrong);
            }
            Some(access_key) => {
                let (user, _, proved) = look_up(&self.0, access_key);
                self.0.authorizer().log_in(connected, &user, proved)?
            }
            None => {
                self.0
                    .authorizer()
                    .verify(connected)
                    .map_err(|denied| self.0.authorizer().deny(connected, denied))?;
                Arc::clone(connected)
            }
        };
        request.get::<Arc<Seat>>().inspect(|seat| seat.admit());
        Ok(caller)
    }

    /// Decides whether a request may read a namespace, or without one ask which there are.
    ///
    /// # Errors
    /// If it has no name and needs one, or no rule allows it.
    pub fn admit(
        &self,
        request: &Extensions,
        signer: Option<&str>,
        namespace: Option<&str>,
    ) -> Result<(), Denied> {
        let caller = self.caller(request, signer)?;
        let may = |name| {
            self.0.authorizer().authorize(&caller, Action::Consume, Resource(ResourceKind::Namespace, name))
        };
        namespace.map_or(Ok(()), may)
    }

    /// Whether a version has the records and secrets of another cluster, for which the rules of this one do not count.
    pub fn is_of_other_cluster(&self, namespace: &str, version: &Tree) -> bool {
        let of_tables = self.0.tables().are_in(namespace).then(|| self.0.tables().tier().ok()).flatten();
        of_tables
            .map(Arc::as_ref)
            .or(self.0.replicas().tier())
            .is_none_or(|tier| tier.is_of_other_cluster(namespace, version))
    }

    /// Whether a namespace is that of the tables.
    pub fn has_tables(&self, namespace: &str) -> bool {
        self.0.tables().are_in(namespace)
    }

    /// Has the table with this file check its files, if there is one.
    #[doc(hidden)]
    pub fn note_damage(&self, path: &str) {
        self.0.tables().scrub_soon(Some(path));
    }

    /// Which files a request may read.
    pub fn rights(&self, request: &Extensions, signer: Option<&str>) -> FileRights {
        FileRights {
            node: Arc::clone(&self.0),
            origins: Arc::clone(&self.1),
            caller: self.caller(request, signer),
            is_unfiltered: AtomicBool::new(false),
        }
    }

    /// Whether a stream for an admin may go on: its caller still is one, and the server does not stop.
    pub fn may_stream(&self, request: &Extensions) -> bool {
        let is_admin =
            |caller: &Arc<Caller>| self.0.authorizer().permits(caller, Action::Admin, Resource::CLUSTER);
        request.get().is_some_and(is_admin) && request.get().is_some_and(|Stopping(stop)| !*stop.borrow())
    }

    /// Whether it may, without a trace.
    pub fn permits(&self, request: &Extensions, signer: Option<&str>, namespace: &str) -> bool {
        let resource = Resource(ResourceKind::Namespace, namespace);
        self.caller(request, signer)
            .is_ok_and(|caller| self.0.authorizer().permits(&caller, Action::Consume, resource))
    }
}

/// What one caller may read of the namespaces that it may enter: the files of a topic are for those who may consume it.
pub struct FileRights {
    node: Arc<Node>,
    origins: Arc<Origins>,
    caller: Result<Arc<Caller>, Denied>,
    /// The check for deleted topics was skipped, because the caller was an admin.
    is_unfiltered: AtomicBool,
}

impl FileRights {
    /// What a path needs. `None` if it has no records.
    fn needed<'a>(&self, namespace: &str, path: &'a str) -> Option<(Action, Resource<'a>)> {
        self.node
            .store()
            .filter(|store| store.namespace == namespace || self.node.tables().are_in(namespace))?;
        // The state of the cluster has the secrets of its users.
        Some(
            topic_of(path).map_or((Action::Admin, Resource::CLUSTER), |topic| {
                (Action::Consume, Resource::topic(topic))
            }),
        )
    }

    /// Decides whether a file may be read.
    ///
    /// # Errors
    /// If no rule allows it.
    pub fn admit(&self, namespace: &str, path: &str) -> Result<(), Denied> {
        let Some((action, resource)) = self.needed(namespace, path) else { return Ok(()) };
        self.node.authorizer().authorize(self.caller.as_ref().map_err(Denied::clone)?, action, resource)
    }

    /// Decides whether a download may continue. As in Amazon S3, it outlasts the expiry of its credentials: a JWT may last only minutes.
    ///
    /// # Errors
    /// If the credentials were revoked, or the ACLs have taken away the namespace, the file, or the admin's right by which it began.
    #[doc(hidden)]
    pub fn readmit(&self, namespace: &str, path: &str) -> Result<(), Denied> {
        let caller = self.caller.as_ref().map_err(Denied::clone)?;
        std::iter::once((Action::Consume, Resource(ResourceKind::Namespace, namespace)))
            .chain(self.needed(namespace, path))
            .chain(self.is_unfiltered.load(Ordering::Relaxed).then_some((Action::Admin, Resource::CLUSTER)))
            .try_for_each(|(action, resource)| self.node.authorizer().reauthorize(caller, action, resource))
    }

    /// Whether a listing shows a file or a folder.
    pub fn shows(&self, namespace: &str, path: &str) -> bool {
        let Some((action, resource)) = self.needed(namespace, path) else { return true };
        self.caller.as_ref().is_ok_and(|caller| self.node.authorizer().permits(caller, action, resource))
    }

    /// Whether [`FileRights::hides`] can hold for a path in any version.
    #[doc(hidden)]
    pub fn may_hide(&self, namespace: &str, path: &str) -> bool {
        self.needed(namespace, path).and(topic_of(path)).is_some() && !self.is_admin()
    }

    fn is_admin(&self) -> bool {
        let authorizer = self.node.authorizer();
        self.caller.as_ref().is_ok_and(|caller| authorizer.permits(caller, Action::Admin, Resource::CLUSTER))
    }

    /// Whether a file of a version is only for admins: its topic was deleted or lost, and the rules for that name mean another one.
    /// An admin is not checked, so its download of a topic's file needs that right to its end.
    #[doc(hidden)]
    pub fn hides<'a>(
        &'a self,
        namespace: &'a str,
        version: &'a View,
        path: &'a str,
    ) -> BoxFuture<'a, seekfs::Result<bool>> {
        Box::pin(async move {
            let Some(name) = self.needed(namespace, path).and(topic_of(path)) else { return Ok(false) };
            if self.is_admin() {
                self.is_unfiltered.store(true, Ordering::Relaxed);
                return Ok(false);
            }
            let origin = if self.node.tables().are_in(namespace) {
                self.origins.of_table(version, name).await?
            } else {
                self.origins.of_records(version, path).await?
            };
            let present = self.node.meta().read(|state| state.topic(name).map(|topic| topic.id));
            Ok(origin.is_none() || origin != present)
        })
    }
}

/// Stands before the S3 door.
pub(super) async fn guard_buckets(
    State((node, sites)): State<(Arc<Node>, Arc<Sites>)>,
    Extension(connected): Extension<Arc<Caller>>,
    Extension(seat): Extension<Arc<Seat>>,
    mut request: Request,
    next: Next,
) -> Response {
    let has_streams = request.version() == Version::HTTP_2;
    let response = if let Err(reason) = sites.admit(&request) {
        of_other_site(reason)
    } else if is_grpc(request.headers()) || request.uri().path().starts_with("/v1/") {
        unknown(request).await
    } else if !node.authorizer().knows_rules(&connected).await {
        rules_unknown(request.headers())
    } else {
        let is_presigned = request.uri().query().is_some_and(|query| query.contains("Signature="));
        let is_signed = is_presigned || request.headers().contains_key(header::AUTHORIZATION);
        let (is_signed_read, asked) = (is_signed && request.method().is_safe(), WasAsked::default());
        request.extensions_mut().insert(asked.clone());
        let response = next.run(request).await;
        if is_signed_read && response.status() == StatusCode::FORBIDDEN && !asked.0.load(Ordering::Relaxed) {
            node.authorizer().deny(&connected, Denied::Wrong);
        }
        response
    };
    if has_streams {
        seat.count_stream();
    }
    response
}
