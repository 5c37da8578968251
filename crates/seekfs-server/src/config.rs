//! The configuration: one file in TOML, and each key as an environment variable and a flag as well.
//!
//! `cache.head_ttl` is `SEEKFS_CACHE_HEAD_TTL` and `--cache-head-ttl`. A flag counts before the environment, and that before the
//! file. Other commands read the same file: keys at its top are theirs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lsfs_terminal::{node, time};
#[cfg(feature = "crt")]
use seekfs::store::open_crt;
use seekfs::store::{Bucket, Directory, ObjectStore, S3Options, S3Url, open_cloud, open_s3};
use seekfs::{Limits, Options, Retries};
use serde::{Deserialize, Deserializer, de};
use toml::{Table, Value};

use crate::tokens::Tokens;

/// How long a read of a mount waits for the store, if nobody says.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
/// Tables of the file that a node reads.
const OF_OTHERS: [&str; 2] = ["keys", "observers"];
/// The keys of the table `s3.budgets`, and the keys of `[s3]` that they stand for.
const BUDGETS: [(&str, &str); 3] = [
    ("requests_per_sec", "get_budget_per_sec"),
    ("mib_per_sec", "get_mib_per_sec"),
    ("in_flight", "max_inflight_gets"),
];
const GIB: f64 = (1u64 << 30) as f64;

/// All settings.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// What is kept, and where.
    pub cache: Cache,
    /// Where the objects are.
    pub s3: Store,
    /// Who is served.
    pub api: Api,
    /// What a server mounts.
    pub mount: Vec<MountOptions>,
}

/// What is mounted, and where. `seekfs mount --help` says more of each.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MountOptions {
    /// The namespace, `NAMESPACE/FOLDER` or `s3://BUCKET/PREFIX`. Without one, each namespace is a folder.
    pub ns: Option<String>,
    /// The directory.
    pub path: PathBuf,
    /// A number, or the name of a pin.
    #[serde(default, deserialize_with = "number_or_text")]
    pub version: Option<String>,
    /// Whether it goes to each next version.
    #[serde(default)]
    pub follow: bool,
    /// Whether other users may enter.
    #[serde(default)]
    pub allow_other: bool,
    /// The user that has all files.
    pub uid: Option<u32>,
    /// Their group.
    pub gid: Option<u32>,
    /// Whether no file may be run.
    #[serde(default)]
    pub noexec: bool,
    /// How long a read waits for the store.
    #[serde(default = "usual_deadline", deserialize_with = "time")]
    pub deadline: Duration,
}

impl MountOptions {
    pub(crate) fn bucket(&self) -> Option<S3Url> {
        S3Url::parse(self.ns.as_ref()?)
    }

    /// The namespace or bucket at the root, and what the paths there begin with.
    pub(crate) fn root(&self) -> Option<(String, String)> {
        if let Some(url) = self.bucket() {
            return Some((url.bucket, url.prefix));
        }
        let named = format!("{}/", self.ns.as_ref()?.trim_end_matches('/'));
        named.split_once('/').map(|(name, folder)| (name.to_string(), folder.to_string()))
    }

    /// Checks that the options fit together.
    ///
    /// # Errors
    /// If they do not.
    pub fn check(&self) -> Result<(), ConfigFault> {
        let is_url = self.ns.as_ref().is_some_and(|named| named.contains("://"));
        let reason = match &self.version {
            _ if is_url && self.bucket().is_none_or(|url| url.endpoint.is_some()) => {
                "a bucket is mounted as s3://BUCKET/PREFIX"
            }
            Some(_) if is_url => "a bucket has no versions; `lsfs publish --adopt` makes one",
            Some(_) if self.follow => "a mount has a version or follows, not both",
            Some(_) if self.ns.is_none() => "a version is of one namespace; name that, too",
            _ if self.deadline.is_zero() => "no read could wait for the store; set a deadline such as 30s",
            _ => return Ok(()),
        };
        Err(ConfigFault(format!("{}: {reason}", self.path.display())))
    }
}

fn usual_deadline() -> Duration {
    DEADLINE
}

fn time<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    duration(&String::deserialize(from)?).map_err(de::Error::custom)
}

fn number_or_text<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    match Value::deserialize(from)? {
        Value::Integer(number) => Ok(Some(number.to_string())),
        other => other.try_into().map_err(de::Error::custom),
    }
}

/// A list, or a text with commas as a flag has it.
fn list<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    match Value::deserialize(from)? {
        Value::String(text) => {
            Ok(text.split([',', ' ']).filter(|part| !part.is_empty()).map(Into::into).collect())
        }
        other => other.try_into().map_err(de::Error::custom),
    }
}

/// What is kept, and where.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cache {
    /// Page size of what is published.
    pub slab_size_mib: u32,
    /// Memory for extents.
    pub l1_memory_gib: f64,
    /// Disk for extents.
    pub l2_ssd_gib: f64,
    /// How long HEAD counts as fresh.
    pub head_ttl: Option<String>,
    /// The cache on the disk.
    pub l2: Disk,
    /// Disk for each mount's copies of hot files.
    pub passthrough_gib: f64,
    /// Other servers with the same store.
    #[serde(deserialize_with = "list")]
    pub peers: Vec<String>,
    /// What they show each other. It opens all namespaces.
    pub peer_token: Option<String>,
}

/// The cache on the disk.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Disk {
    /// `segmentstore`, or `mem` for none.
    pub backend: Backend,
    /// Its directory. Without one, nothing is kept on a disk.
    #[serde(alias = "slabfile_path")]
    pub segment_path: Option<PathBuf>,
}

/// How extents are kept on the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Backend {
    /// In segments.
    #[default]
    #[serde(alias = "slabfile")]
    SegmentStore,
    /// Not at all.
    Mem,
}

/// Where the objects are.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Store {
    /// How the store is reached. Without one, the endpoint tells.
    pub engine: Option<Engine>,
    /// The server, or the directory.
    pub endpoint: Option<String>,
    /// Its region.
    pub region: String,
    /// The bucket.
    pub bucket: Option<String>,
    /// Who asks.
    pub access_key_id: Option<String>,
    /// And proves it.
    pub secret_access_key: Option<String>,
    /// Requests per second for each namespace.
    pub get_budget_per_sec: Option<u32>,
    /// And MiB a second.
    pub get_mib_per_sec: Option<u64>,
    /// The most bytes of one request.
    pub range_coalesce_max_mib: u64,
    /// Concurrent requests for each namespace.
    pub max_inflight_gets: u32,
    /// The maximum number of attempts of a request.
    pub retry_max_attempts: u32,
    /// The wait before the second time.
    pub retry_initial_backoff_ms: u64,
}

/// Says that there is none.
#[cfg(not(feature = "crt"))]
fn open_crt(_: &S3Options) -> object_store::Result<Arc<dyn ObjectStore>> {
    let reason = "this program was built without s3.engine = \"crt\"; it needs the feature crt";
    Err(object_store::Error::Generic { store: "S3 (CRT)", source: reason.into() })
}

/// How a store is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// S3 and compatibles; also gs:// and az://, if this program was built for them.
    Sdk,
    /// S3, with Amazon's own client in C, if this program was built with it.
    Crt,
    /// A directory of this machine.
    Fs,
}

/// Who is served.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Api {
    /// Address and port.
    pub listen: String,
    /// Who reads a namespace must have its token, or that of `*`. Without any, everybody may read who reaches the address.
    pub tokens: BTreeMap<String, String>,
    /// Whether everybody may read all objects past caches and tokens.
    pub development: bool,
    /// Buckets of the store that the S3 door serves as they are.
    #[serde(deserialize_with = "list")]
    pub objects: Vec<String>,
    /// Whether what is written to them is passed on.
    pub objects_write: bool,
}

/// This is the only large cache of its process, so it gets twice the share of one of a node's.
pub(crate) fn default_memory_bytes() -> u64 {
    lsfs_terminal::memory::default_bytes(1 << 30, lsfs::io::memory_bytes().saturating_mul(2))
}

impl Default for Cache {
    fn default() -> Self {
        Cache {
            slab_size_mib: 8,
            l1_memory_gib: default_memory_bytes() as f64 / GIB,
            l2_ssd_gib: 64.0,
            head_ttl: None,
            l2: Disk::default(),
            passthrough_gib: 8.0,
            peers: Vec::new(),
            peer_token: None,
        }
    }
}

impl Default for Store {
    fn default() -> Self {
        Store {
            engine: None,
            endpoint: None,
            region: "us-east-1".to_string(),
            bucket: None,
            access_key_id: None,
            secret_access_key: None,
            get_budget_per_sec: None,
            get_mib_per_sec: None,
            range_coalesce_max_mib: 32,
            max_inflight_gets: 128,
            retry_max_attempts: 3,
            retry_initial_backoff_ms: 100,
        }
    }
}

impl Default for Api {
    fn default() -> Self {
        Api {
            listen: "127.0.0.1:7070".to_string(),
            tokens: BTreeMap::new(),
            development: false,
            objects: Vec::new(),
            objects_write: false,
        }
    }
}

/// All keys, as the file has them, with what they are.
pub const KEYS: [(&str, &str); 26] = [
    ("cache.slab_size_mib", "The page size of published files, in MiB [default: 8]"),
    (
        "cache.l1_memory_gib",
        "The size of the memory cache, in GiB. The default is at most a quarter of the memory limit [default: 1]",
    ),
    ("cache.l2_ssd_gib", "The size of the disk cache, in GiB [default: 64]"),
    (
        "cache.head_ttl",
        "How long the lookup of the current version is cached [default: 10s, for a directory 1s]",
    ),
    ("cache.l2.backend", "segmentstore, or mem to keep nothing on a disk [default: segmentstore]"),
    ("cache.l2.segment_path", "The directory of the disk cache. Without this, there is no disk cache"),
    ("cache.passthrough_gib", "Further disk space for each mount's copies of hot files, in GiB [default: 8]"),
    ("cache.peers", "Servers that share their caches, as http://node-1:7070,http://node-2:7070"),
    ("cache.peer_token", "The token between peers, which grants access to all namespaces"),
    (
        "s3.engine",
        "sdk for S3 and compatibles, crt for Amazon's own client, fs for a directory [default: what the endpoint is]",
    ),
    (
        "s3.endpoint",
        "A server as a URL, or a directory [default: the node on this machine; with a bucket AWS_ENDPOINT_URL, else Amazon]",
    ),
    ("s3.region", "The region [default: that of AWS_REGION or the AWS profile, else us-east-1]"),
    ("s3.bucket", "The bucket, or BUCKET/PREFIX [default: seekfs]"),
    (
        "s3.access_key_id",
        "The access key [default: what the environment, the AWS profile or the machine has]",
    ),
    ("s3.secret_access_key", "The secret access key; safer in the environment than on the command line"),
    (
        "s3.get_budget_per_sec",
        "Requests per second for each namespace [default: 200; 5000 for `mount s3://`; for a directory no limit]",
    ),
    ("s3.get_mib_per_sec", "MiB per second for each namespace [default: no limit]"),
    ("s3.range_coalesce_max_mib", "The longest range of one request, in MiB [default: 32]"),
    ("s3.max_inflight_gets", "Concurrent requests for each namespace [default: 128]"),
    ("s3.retry_max_attempts", "The maximum number of attempts of a request [default: 3]"),
    (
        "s3.retry_initial_backoff_ms",
        "The backoff before the first retry, doubled for each further retry [default: 100]",
    ),
    ("api.listen", "The address that the server listens on [default: 127.0.0.1:7070]"),
    (
        "api.tokens",
        "Who may read which namespace, as '{training = \"secret\"}'; * for all [default: everybody]",
    ),
    (
        "api.objects",
        "Buckets of the object store that S3 clients read as they are, through the cache: raw,logs",
    ),
    ("api.objects_write", "true forwards uploads and deletes in the buckets of api.objects [default: false]"),
    (
        "api.development",
        "Whether /test_head and /test_stream show any object of the object store [default: false]",
    ),
];

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigFault(String);

/// A time as people write it.
///
/// # Errors
/// If it is none, or has months or years.
pub fn duration(text: &str) -> Result<Duration, String> {
    let milliseconds = time::milliseconds(text).filter(|total| *total >= 0.0);
    let wrong = || format!("{text:?} is no time; expected one such as 500ms, 10s or 1d");
    milliseconds.map(|total| Duration::from_millis(total as u64)).ok_or_else(wrong)
}

/// The environment variable for a key.
pub fn variable(key: &str) -> String {
    format!("SEEKFS_{}", key.replace('.', "_").to_uppercase())
}

/// Whether the value of a key must never be shown.
pub fn is_secret(key: &str) -> bool {
    key.contains("secret") || key.contains("token")
}

/// A text as the value that it is in a file, if its key wants such a one: a name may well be a number.
pub fn value_of(key: &str, text: &str) -> Option<Value> {
    let parsed = format!("value = {text}").parse::<Table>().ok().and_then(|mut table| table.remove("value"));
    parsed.filter(|value| fits(key, value)).or_else(|| node::meant(&text.into(), |value| fits(key, value)))
}

fn fits(key: &str, value: &Value) -> bool {
    let mut alone = Table::new();
    insert(&mut alone, key, value.clone());
    alone.try_into::<Config>().is_ok()
}

fn insert(table: &mut Table, key: &str, value: Value) {
    match key.split_once('.') {
        None => drop(table.insert(key.to_string(), value)),
        Some((section, rest)) => {
            let section = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
            if let Value::Table(section) = section {
                insert(section, rest, value);
            }
        }
    }
}

/// Replaces `s3.budgets` in a file by the keys that it stands for. It is a table of limits, or the number of requests a second.
///
/// # Errors
/// If it has an unknown key, or gives a limit another value than `[s3]` does.
pub fn expand_budgets(file: &mut Table) -> Result<(), ConfigFault> {
    let Some(Value::Table(s3)) = file.get_mut("s3") else { return Ok(()) };
    let budgets = match s3.remove("budgets") {
        None => return Ok(()),
        Some(Value::Table(budgets)) => budgets,
        Some(requests) => Table::from_iter([(BUDGETS[0].0.to_string(), requests)]),
    };
    for (name, value) in budgets {
        let Some((_, key)) = BUDGETS.iter().find(|(short, key)| name == *short || name == *key) else {
            let known = BUDGETS.map(|(short, _)| short).join(", ");
            return Err(ConfigFault(format!("s3.budgets has the unknown key {name:?}; expected {known}")));
        };
        let whole_key = format!("s3.{key}");
        let fits = |value: &Value| fits(&whole_key, value);
        let Some(value) = Some(value.clone()).filter(fits).or_else(|| node::meant(&value, fits)) else {
            return Err(ConfigFault(format!("s3.budgets.{name} is {value}; expected a whole number")));
        };
        if s3.insert(key.to_string(), value.clone()).is_some_and(|other| other != value) {
            return Err(ConfigFault(format!("s3.budgets.{name} and {whole_key} differ; keep one of them")));
        }
    }
    Ok(())
}

fn is_http(endpoint: &str) -> bool {
    endpoint.starts_with("http://") || endpoint.starts_with("https://")
}

impl Config {
    /// Puts the text of a file and single settings together, of which later ones count.
    ///
    /// # Errors
    /// If a key is unknown or a value impossible.
    pub fn read(file: &str, settings: &[(&str, String)]) -> Result<Config, ConfigFault> {
        let fault = |error: toml::de::Error| {
            // Not the line itself: it may have a secret.
            let before = error.span().and_then(|span| file.get(..span.start));
            let place = before.map(|before| format!("line {}: ", before.matches('\n').count() + 1));
            ConfigFault(place.unwrap_or_default() + error.message())
        };
        let mut table: Table = file.parse().map_err(fault)?;
        table.retain(|key, value| value.is_table() && !OF_OTHERS.contains(&key) || key == "mount");
        expand_budgets(&mut table)?;
        let written = Value::Table(table.clone());
        for (key, _) in KEYS {
            let value = key.split('.').try_fold(&written, |table, part| table.get(part));
            if let Some(meant) = value.and_then(|value| node::meant(value, |value| fits(key, value))) {
                insert(&mut table, key, meant);
            }
        }
        for (key, text) in settings {
            // Not the value itself: it may be a secret.
            let help = KEYS.iter().find(|(known, _)| known == key).map_or("", |(_, help)| help);
            let wrong = || ConfigFault(format!("{key} cannot be what its flag or variable says. {help}"));
            insert(&mut table, key, value_of(key, text).ok_or_else(wrong)?);
        }
        if table.get("s3").and_then(|s3| s3.get("region")).is_none() {
            insert(&mut table, "s3.region", S3Options::from_env().region.into());
        }
        let mut config: Config = table.try_into().map_err(fault)?;
        let is_url = |named: &mut String| named.starts_with("s3://");
        if let Some(url) = config.s3.endpoint.take_if(is_url).or_else(|| config.s3.bucket.take_if(is_url)) {
            config.name_store(&url)?;
        }
        if let Ok((host, None)) = node::split_address(&config.api.listen)
            && let Ok(ip) = host.parse()
            && let Ok(usual) = Api::default().listen.parse::<SocketAddr>()
        {
            config.api.listen = SocketAddr::new(ip, usual.port()).to_string();
        }
        config.head_ttl()?;
        config.mount.iter().try_for_each(MountOptions::check)?;
        config.fault().map_or(Ok(config), |fault| Err(ConfigFault(fault)))
    }

    /// Takes the store that a directory or a URL names, as a node's `--store` does.
    pub(crate) fn name_store(&mut self, named: &str) -> Result<(), ConfigFault> {
        let s3 = &mut self.s3;
        s3.engine.take_if(|engine| *engine != Engine::Crt || !named.contains("://"));
        if let Some(url) = S3Url::parse(named) {
            s3.bucket = Some(url.path());
            s3.endpoint = url.endpoint.or(s3.endpoint.take().filter(|endpoint| is_http(endpoint)));
        } else if matches!(named.split_once("://"), None | Some(("gs" | "az", _))) {
            s3.endpoint = Some(named.to_string());
        } else {
            let reason =
                "a store is a directory, s3://BUCKET/PREFIX or http://HOST:PORT/BUCKET/PREFIX, without keys";
            return Err(ConfigFault(reason.to_string()));
        }
        self.fault().map_or(Ok(()), |fault| Err(ConfigFault(fault)))
    }

    /// What is impossible, or does not fit together.
    fn fault(&self) -> Option<String> {
        let Config { cache, api, .. } = self;
        let is_url =
            |peer: &&String| reqwest::Url::parse(peer).is_ok_and(|url| url.scheme().starts_with("http"));
        let has_tokens = !api.tokens.is_empty();
        // Pages are read whole where there are no checksums of extents.
        if !(1..=64).contains(&cache.slab_size_mib) {
            Some(format!("cache.slab_size_mib is {}; expected 1 to 64", cache.slab_size_mib))
        } else if let Some(peer) = cache.peers.iter().find(|peer| !is_url(peer)) {
            Some(format!("cache.peers has {peer:?}; expected an address such as http://node-2:7070"))
        } else if has_tokens && !cache.peers.is_empty() && cache.peer_token.is_none() {
            Some(
                "with api.tokens, cache.peers need cache.peer_token: the same secret on all of them"
                    .to_string(),
            )
        } else if api.tokens.values().chain(&cache.peer_token).any(String::is_empty) {
            Some("a token in api.tokens or cache.peer_token is empty; everybody could show it".to_string())
        } else if api.objects_write && api.objects.is_empty() {
            Some("api.objects_write is about the buckets in api.objects, and there are none".to_string())
        } else if has_tokens
            && api.objects.iter().any(|bucket| self.bucket().split('/').next() == Some(bucket))
        {
            Some(format!(
                "api.objects has {}, which is also s3.bucket: its token would open all namespaces. Keep them in another bucket",
                self.bucket()
            ))
        } else {
            None
        }
    }

    /// Why `s3.engine = "crt"` has no effect on this store.
    pub(crate) fn why_crt_is_unused(&self) -> Option<&'static str> {
        match (self.s3.engine, self.s3_store()) {
            (Some(Engine::Crt), Some(_)) if cfg!(feature = "crt") => None,
            _ if cfg!(feature = "crt") => Some("the object store is not S3"),
            _ => Some("this program was built without the feature crt"),
        }
    }

    /// Whether the store is a server.
    pub(crate) fn is_remote(&self) -> bool {
        matches!(self.engine(), Some(Engine::Sdk | Engine::Crt))
    }

    /// The bucket that has the namespaces, with their prefix if there is one.
    pub fn bucket(&self) -> &str {
        self.s3.bucket.as_deref().unwrap_or("seekfs").trim_end_matches('/')
    }

    /// Who may read what.
    pub fn tokens(&self) -> Tokens {
        Tokens { by_name: self.api.tokens.clone(), of_peers: self.cache.peer_token.clone() }
    }

    /// Disk for each mount's copies of hot files.
    pub(crate) fn passthrough_bytes(&self) -> u64 {
        (self.cache.passthrough_gib * GIB) as u64
    }

    fn s3_options(&self, bucket: &str, retries: Option<Retries>) -> S3Options {
        let Store { endpoint, region, access_key_id, secret_access_key, .. } = self.s3.clone();
        S3Options {
            endpoint,
            region,
            bucket: bucket.to_string(),
            keys: access_key_id.zip(secret_access_key),
            retries,
        }
    }

    /// The store, if it is in a bucket of S3.
    pub(crate) fn s3_store(&self) -> Option<S3Options> {
        let is_s3 = self.is_remote() && self.s3.endpoint.as_deref().is_none_or(is_http);
        is_s3.then(|| S3Options { bucket: self.bucket().to_string(), ..self.other_buckets(true) })
    }

    /// How buckets are reached that are mounted or adopted: at the server of the store, or else that of the environment.
    pub(crate) fn other_buckets(&self, repeats: bool) -> S3Options {
        let own = self.s3_options("", repeats.then(|| self.retries()));
        S3Options {
            endpoint: own.endpoint.filter(|url| is_http(url)).or_else(|| S3Options::from_env().endpoint),
            ..own
        }
    }

    /// The buckets that are served as they are.
    ///
    /// # Errors
    /// If the store is no server of S3, or S3 clients could not reach one of them here.
    pub(crate) fn open_buckets(&self) -> Result<Vec<Bucket>, ConfigFault> {
        let open = |name: &String| {
            let fault =
                |reason: &dyn std::fmt::Display| ConfigFault(format!("api.objects has {name:?}: {reason}"));
            if let Some(endpoint) = self.s3.endpoint.as_ref().filter(|endpoint| !endpoint.starts_with("http"))
            {
                return Err(fault(&format!("that needs a server of S3, and s3.endpoint is {endpoint}")));
            }
            if seekfs::layout::ROUTES.contains(&name.as_str()) {
                return Err(fault(&"the server has a path of that name"));
            }
            Bucket::open(&self.s3_options(name, None)).map_err(|error| fault(&error))
        };
        self.api.objects.iter().map(open).collect()
    }

    fn head_ttl(&self) -> Result<Duration, ConfigFault> {
        match &self.cache.head_ttl {
            Some(text) => duration(text).map_err(|reason| ConfigFault(format!("cache.head_ttl: {reason}"))),
            // To look at a file costs next to nothing.
            None if self.is_remote() => Ok(Duration::from_secs(10)),
            None => Ok(Duration::from_secs(1)),
        }
    }

    /// The store, if one is named. Its requests are repeated if `repeats`: who reads through a cache does that itself.
    ///
    /// # Errors
    /// If the settings contradict each other.
    pub fn open_store(&self, repeats: bool) -> Result<Option<Arc<dyn ObjectStore>>, ConfigFault> {
        let Some(engine) = self.engine() else { return Ok(None) };
        let endpoint = self.s3.endpoint.clone();
        let store: Arc<dyn ObjectStore> = match engine {
            Engine::Fs => {
                let dir =
                    endpoint.ok_or_else(|| ConfigFault("s3.endpoint must name the directory".to_string()))?;
                Arc::new(Directory::new(dir))
            }
            Engine::Sdk | Engine::Crt => {
                let is_of_others = |url: &&String| url.starts_with("gs://") || url.starts_with("az://");
                let retries = repeats.then(|| self.retries());
                if let Some(url) = endpoint.as_ref().filter(is_of_others) {
                    let opened = open_cloud(url, retries).map_err(|error| ConfigFault(error.to_string()))?;
                    return Ok(Some(opened));
                }
                let options = self.s3_options(self.bucket(), retries);
                let opened = if engine == Engine::Crt { open_crt(&options) } else { open_s3(&options) };
                opened.map_err(|error| {
                    ConfigFault(std::error::Error::source(&error).unwrap_or(&error).to_string())
                })?
            }
        };
        Ok(Some(store))
    }

    pub(crate) fn engine(&self) -> Option<Engine> {
        let by_endpoint = |endpoint: &String| match endpoint.contains("://") {
            true => Engine::Sdk,
            false => Engine::Fs,
        };
        let by_bucket = || self.s3.bucket.as_ref().or(self.api.objects.first()).map(|_| Engine::Sdk);
        self.s3.engine.or_else(|| self.s3.endpoint.as_ref().map(by_endpoint)).or_else(by_bucket)
    }

    /// The directory that the store is, if it is one.
    pub(crate) fn store_directory(&self) -> Option<&Path> {
        let endpoint = self.s3.endpoint.as_deref().map(Path::new);
        endpoint.filter(|_| self.engine() == Some(Engine::Fs))
    }

    fn retries(&self) -> Retries {
        let first_wait = Duration::from_millis(self.s3.retry_initial_backoff_ms);
        Retries { attempts: self.s3.retry_max_attempts, first_wait }
    }

    /// How files are read.
    pub fn options(&self) -> Options {
        let disk = self.cache.l2.segment_path.clone().filter(|_| self.cache.l2.backend != Backend::Mem);
        // What is asked of a directory has no price.
        let usual_requests = if self.is_remote() { Limits::default().requests } else { u32::MAX };
        Options {
            memory_bytes: (self.cache.l1_memory_gib * GIB) as u64,
            disk: disk.map(|dir| (dir, (self.cache.l2_ssd_gib * GIB) as u64)),
            store_name: format!("{} {}\n", self.s3.endpoint.as_deref().unwrap_or("s3"), self.bucket()),
            head_ttl: self.head_ttl().unwrap_or_default(),
            request_bytes: self.s3.range_coalesce_max_mib << 20,
            limits: Limits {
                requests: self.s3.get_budget_per_sec.unwrap_or(usual_requests),
                bytes: self.s3.get_mib_per_sec.map(|mib| mib << 20),
                in_flight: self.s3.max_inflight_gets,
            },
            retries: self.retries(),
            peers: self.cache.peers.clone(),
            peer_token: self.cache.peer_token.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ip_address_to_listen_on_needs_no_port() {
        for (given, meant) in [("[::]", "[::]:7070"), ("0.0.0.0", "0.0.0.0:7070"), ("[::1]:1", "[::1]:1")] {
            assert_eq!(Config::read("", &[("api.listen", given.to_string())]).unwrap().api.listen, meant);
        }
    }

    #[test]
    fn budgets_are_the_limits_of_a_namespace() {
        let read = |file: &str| Config::read(&format!("[s3]\nbucket = 'b'\n{file}"), &[]);
        let limits = |file| read(file).unwrap().options().limits;
        let all = Limits { requests: 50, bytes: Some(2 << 20), in_flight: 7 };
        assert_eq!(limits("budgets = { requests_per_sec = 50, mib_per_sec = 2, in_flight = 7 }"), all);
        assert_eq!(limits("get_mib_per_sec = 2\n[s3.budgets]\nget_budget_per_sec = 50\nin_flight = 7"), all);
        assert_eq!(limits("budgets = 50"), Limits { requests: 50, ..Limits::default() });
        let flag = [("s3.get_budget_per_sec", "9".to_string())];
        assert_eq!(Config::read("[s3]\nbudgets = 50", &flag).unwrap().s3.get_budget_per_sec, Some(9));
        for (file, hint) in [
            ("budgets = { request = 1 }", "expected requests_per_sec"),
            ("budgets = { in_flight = -1 }", "s3.budgets.in_flight is -1"),
            ("budgets = 1\nget_budget_per_sec = 2", "differ"),
        ] {
            let fault = read(file).unwrap_err().to_string();
            assert!(fault.contains(hint), "{fault}");
        }
    }

    #[test]
    fn flags_count_before_the_file_and_unknown_keys_are_named() {
        let file = "data-dir = \"/node\"\n[cache]\nl1_memory_gib = 2\n[cache.l2]\nslabfile_path = \"/x\"\n[s3]\nengine = \"fs\"\nbucket = \"b\"";
        let settings = [("s3.bucket", "c".to_string()), ("cache.head_ttl", "500ms".to_string())];
        let config = Config::read(file, &settings).unwrap();
        assert_eq!((config.s3.bucket.as_deref(), config.s3.engine), (Some("c"), Some(Engine::Fs)));
        let options = config.options();
        assert_eq!((options.memory_bytes, options.head_ttl), (2 << 30, Duration::from_millis(500)));
        assert_eq!(options.disk, Some(("/x".into(), 64 << 30)));
        for (file, settings, hint) in [
            ("[cache]\nl1_memroy_gib = 1", vec![], "unknown field `l1_memroy_gib`, expected one of"),
            ("", vec![("s3.engine", "floppy".to_string())], "s3.engine cannot be"),
            ("", vec![("cache.head_ttl", "soon".to_string())], "\"soon\""),
            ("cache = ", vec![], "line 1"),
            ("[[mount]]\npath = '/m'\nns = 'a'\nversion = 3\nfollow = true", vec![], "not both"),
            ("[[mount]]\npath = '/m'\nfolow = true", vec![], "unknown field `folow`"),
            ("", vec![("cache.peers", "http://a:1,node-2:7070".to_string())], "\"node-2:7070\""),
            ("[api.tokens]\na = 'x'", vec![("cache.peers", "http://a:1".to_string())], "cache.peer_token"),
            ("[api.tokens]\na = ''", vec![], "is empty"),
            (
                "[api.tokens]\na = 'x'",
                vec![("api.objects", "seekfs".to_string())],
                "would open all namespaces",
            ),
        ] {
            let fault = Config::read(file, &settings).unwrap_err().to_string();
            assert!(fault.contains(hint), "{fault}");
        }
        let fault = Config::read("[s3]\nsecret_access_key = \"hush", &[]).unwrap_err().to_string();
        assert!(fault.starts_with("line 2: ") && !fault.contains("hush"), "{fault}");
        let numbers = [("s3.secret_access_key", "12345678".to_string()), ("s3.bucket", "2026".to_string())];
        let config = Config::read("", &numbers).unwrap();
        assert_eq!(
            config.s3.secret_access_key.zip(config.s3.bucket),
            Some(("12345678".into(), "2026".into()))
        );
        let tokens = ("api.tokens", "{a = 'x', '*' = 'y'}".to_string());
        assert_eq!(Config::read("", &[tokens]).unwrap().api.tokens.len(), 2);
        assert_eq!(variable("cache.l2.segment_path"), "SEEKFS_CACHE_L2_SEGMENT_PATH");
    }
}
