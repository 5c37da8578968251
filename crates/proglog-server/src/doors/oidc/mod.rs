//! Authenticates clients by the JWTs of an OpenID Connect issuer.
//!
//! One task downloads the issuer's keys, and logins read them from memory. Only a token that no known key verifies waits for a
//! download, so an issuer that is down delays nobody else. The last keys stay in force until a download succeeds.

mod crypto;
mod issuer;
mod jwks;
mod token;

use std::sync::Arc;
use std::time::Duration;

use proglog_node::access::{Action, Caller, Resource};
use proglog_node::node::Node;
use proglog_wire::tls::ServerTls;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use super::Listener;
use issuer::Issuer;
use jwks::Key;
use token::{Identity, Rejection};

pub(super) use token::{JWT_BYTES_MAX, is_jwt};

/// The pause between downloads, however many tokens with unknown keys arrive.
const DOWNLOAD_PAUSE: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// How long a login waits for a download. Our own client gives up after five seconds.
const LOGIN_WAIT: Duration = Duration::from_secs(3);
/// Logins that wait at once. They leave at least half of the lobby to other new connections.
const WAITING_MAX: usize = 256;
/// A node that has keys raises an alarm after this many failed downloads in a row.
const FAILURES_FOR_ALARM: u64 = 3;

/// Which tokens are accepted, and where their keys are.
#[derive(Clone, Debug, Default)]
pub struct OidcOptions {
    /// The exact value of the claim `iss`.
    pub issuer: String,
    /// The claim `aud` must have one of these.
    pub audiences: Vec<String>,
    /// The claim that names the principal.
    pub principal_claim: String,
    /// Without it, the issuer's discovery document says where the keys are.
    pub jwks_url: Option<String>,
    /// The CAs to trust instead of the system's.
    pub ca_pem: Option<Vec<u8>>,
    /// How often the keys are downloaded without a cause.
    pub refresh_every: Duration,
}

#[derive(Default)]
struct KeyCache {
    keys: Arc<Vec<Key>>,
    /// When the last finished download began.
    attempted_at: Option<Instant>,
    /// Why it failed.
    error: Option<String>,
    consecutive_failures: u64,
}

/// Verifies the tokens of one issuer.
pub struct Oidc {
    options: OidcOptions,
    issuer: Issuer,
    cache: watch::Sender<KeyCache>,
    download_wanted: Notify,
    waiting: Semaphore,
}

impl std::fmt::Debug for Oidc {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Oidc").field("issuer", &self.options.issuer).finish_non_exhaustive()
    }
}

impl Oidc {
    /// Checks the options, without contacting the issuer.
    ///
    /// # Errors
    /// If a URL or the CA file cannot be used.
    pub fn new(options: OidcOptions) -> Result<Oidc, String> {
        Ok(Oidc {
            issuer: Issuer::new(&options)?,
            options,
            cache: watch::Sender::new(KeyCache::default()),
            download_wanted: Notify::new(),
            waiting: Semaphore::new(WAITING_MAX),
        })
    }

    /// Keeps the keys current, and reports in the node's status when it cannot. It never returns.
    pub async fn refresh_keys(self: Arc<Self>, node: Arc<Node>) {
        let watched = Arc::downgrade(&self);
        node.admin().watch_part("lsfs up --help", move || watched.upgrade()?.problem());
        drop(node);
        loop {
            let begun = Instant::now();
            let downloaded = self.issuer.download_keys().await;
            self.store(begun, downloaded);
            let interval = if self.is_failing() { RETRY_AFTER } else { self.options.refresh_every };
            sleep(DOWNLOAD_PAUSE).await;
            let _or_due =
                timeout(interval.saturating_sub(DOWNLOAD_PAUSE), self.download_wanted.notified()).await;
        }
    }

    fn store(&self, begun: Instant, downloaded: Result<Vec<Key>, String>) {
        let error = match &downloaded {
            Ok(keys) if keys.is_empty() => Some(
                "it has no signing key of type RSA (2048 to 8192 bits), P-256, P-384 or Ed25519".to_string(),
            ),
            Ok(_) => None,
            Err(error) => Some(error.clone()),
        };
        let (issuer, has_changed) = (&self.options.issuer, self.cache.borrow().error != error);
        match &error {
            _ if !has_changed => {}
            Some(error) => tracing::error!(issuer, error, "the keys of the OIDC issuer cannot be fetched"),
            None => tracing::info!(issuer, "the keys of the OIDC issuer can be fetched again"),
        }
        self.cache.send_modify(|cache| {
            // An empty set counts, too: the issuer has withdrawn its keys.
            if let Ok(keys) = downloaded {
                cache.keys = Arc::new(keys);
            }
            cache.consecutive_failures = if error.is_some() { cache.consecutive_failures + 1 } else { 0 };
            (cache.attempted_at, cache.error) = (Some(begun), error);
        });
    }

    /// Whether the last download has failed.
    pub(super) fn is_failing(&self) -> bool {
        self.cache.borrow().error.is_some()
    }

    fn problem(&self) -> Option<String> {
        let cache = self.cache.borrow();
        let error = cache.error.as_ref()?;
        let refused = match cache.keys.is_empty() {
            true => "all its tokens",
            false if cache.consecutive_failures < FAILURES_FOR_ALARM => return None,
            false => "tokens with new keys",
        };
        Some(format!(
            "The keys of the OIDC issuer cannot be fetched ({error:.400}), so {refused} are refused"
        ))
    }

    async fn verify(&self, jwt: &str, now_ms: i64) -> Result<Identity, Rejection> {
        let (arrived, mut updates, mut permit) = (Instant::now(), self.cache.subscribe(), None);
        loop {
            let (keys, attempted_at) = {
                let cache = updates.borrow_and_update();
                (Arc::clone(&cache.keys), cache.attempted_at)
            };
            // Some issuers give a new key the id of the old one, or none.
            let rejection = match token::verify(jwt, &keys, &self.options, now_ms) {
                Err(rejection @ (Rejection::UnknownKey | Rejection::Signature)) => rejection,
                verdict => return verdict,
            };
            let is_current = attempted_at.is_some_and(|at| at >= arrived);
            permit = permit.or_else(|| self.waiting.try_acquire().ok());
            // After a restart, all clients come at once, and may wait for the first download.
            if !is_current && (permit.is_some() || attempted_at.is_none()) {
                self.download_wanted.notify_one();
                if timeout(LOGIN_WAIT.saturating_sub(arrived.elapsed()), updates.changed()).await.is_ok() {
                    continue;
                }
            }
            let is_unsure = rejection == Rejection::UnknownKey && (!is_current || self.is_failing());
            return Err(if is_unsure { Rejection::IssuerUnavailable } else { rejection });
        }
    }
}

/// Authenticates a bearer token: a JWT, or a token of `user add`. A failure is logged, and its cause may be sent to the client.
pub(super) async fn log_in_by_bearer(
    node: &Node,
    oidc: Option<&Oidc>,
    caller: &Caller,
    token: &str,
) -> Result<Arc<Caller>, String> {
    let authorizer = node.authorizer();
    let deny = |reason: &str| authorizer.deny_login(caller, reason);
    let named = match oidc {
        _ if !caller.logins.oauthbearer => return Err(deny("this listener does not accept bearer tokens")),
        _ if !is_jwt(token) => authorizer.log_in_by_token(caller, token),
        None => return Err(deny("the token is a JWT, and this node has no --oidc-issuer")),
        Some(oidc) => {
            let verdict = Box::pin(oidc.verify(token, node.now_ms())).await;
            let identity = verdict.map_err(|rejection| deny(&rejection.to_string()))?;
            authorizer.log_in_by_jwt(caller, &identity.principal, identity.expires_ms)
        }
    };
    named.map_err(|denied| denied.to_string())
}

/// Warns, once the node knows its ACLs, of listeners on which a client needs no token to be an admin.
pub(super) async fn warn_if_open(node: Arc<Node>, listeners: Vec<Arc<Listener>>) {
    // For a caller with TLS, a node does not answer from a state that may be outdated.
    let anonymous = Caller { has_tls: true, ..Caller::anonymous(([0, 0, 0, 0], 0).into()) };
    while !node.authorizer().knows_rules(&anonymous).await {}
    if !node.authorizer().permits(&anonymous, Action::Admin, Resource::CLUSTER) {
        return;
    }
    for listener in listeners {
        if !listener.requires_login.unwrap_or_else(|| listener.tls.as_deref().is_some_and(ServerTls::has_ca))
        {
            let port = listener
                .name
                .as_ref()
                .map_or_else(|| "the main port".to_string(), |name| format!("the listener {name}"));
            tracing::warn!(
                "despite --oidc-issuer, anonymous clients may do everything on {port}: add ACLs with \
                 --acl-policy-file or `acl add`, and allow `anonymous` nothing"
            );
        }
    }
}
