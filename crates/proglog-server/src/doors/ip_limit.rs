//! Limits the connections of each IP address. A few more are accepted briefly, for health probes only.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::Mutex;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, Version, header};
use axum::response::Response;
use proglog_wire::threads::lock;
use tokio::time::Instant;
use tonic::Code;

use super::guard::refusal;

/// An address may have this many connections over its limit, each for this long.
const PROBES_MAX: usize = 8;
pub(super) const PROBE_TIME: Duration = Duration::from_secs(10);
/// How long the status names the address that was refused last.
const NOTICE_TIME: Duration = Duration::from_secs(60);

pub(super) const EXCEEDED: &str = "this address has too many connections: see --max-connections-per-ip";

pub(super) struct IpLimit {
    max: usize,
    /// Open connections, by address and by whether they are for probes only.
    counts: Mutex<BTreeMap<(IpAddr, bool), usize>>,
    last_refusal: Mutex<Option<(IpAddr, Instant)>>,
}

/// Counts a connection until it is dropped.
pub(super) struct Permit<'a> {
    limit: &'a IpLimit,
    ip: IpAddr,
    pub(super) is_probe_only: bool,
}

impl IpLimit {
    pub(super) fn new(max: Option<NonZeroUsize>) -> IpLimit {
        IpLimit {
            max: max.map_or(usize::MAX, NonZeroUsize::get),
            counts: Mutex::default(),
            last_refusal: Mutex::default(),
        }
    }

    pub(super) fn note_refusal(&self, ip: IpAddr) {
        *lock(&self.last_refusal) = Some((ip.to_canonical(), Instant::now()));
    }

    /// What the status says after a refusal.
    pub(super) fn problem(&self) -> Option<String> {
        let (ip, at) = (*lock(&self.last_refusal))?;
        (at.elapsed() < NOTICE_TIME)
            .then(|| format!("--max-connections-per-ip {} has refused {ip} in the last minute", self.max))
    }

    pub(super) fn acquire(&self, ip: IpAddr) -> Option<Permit<'_>> {
        let (ip, mut counts) = (ip.to_canonical(), lock(&self.counts));
        for (is_probe_only, max) in [(false, self.max), (true, PROBES_MAX)] {
            let count = counts.entry((ip, is_probe_only)).or_default();
            if *count < max {
                *count += 1;
                return Some(Permit { limit: self, ip, is_probe_only });
            }
        }
        None
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let (key, mut counts) = ((self.ip, self.is_probe_only), lock(&self.limit.counts));
        if let Some(count @ 2..) = counts.remove(&key) {
            counts.insert(key, count - 1);
        }
    }
}

pub(super) fn is_probe(path: &str) -> bool {
    matches!(path, "/healthz" | "/readyz" | "/grpc.health.v1.Health/Check")
}

/// Answers any other request on a connection over the limit.
pub(super) async fn too_many(request: Request) -> Response {
    let codes = (StatusCode::TOO_MANY_REQUESTS, Code::ResourceExhausted);
    let mut response = refusal(request.headers(), codes, EXCEEDED.to_string());
    if request.version() != Version::HTTP_2 {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_its_own_limit_and_reserve() {
        let limit = IpLimit::new(NonZeroUsize::new(2));
        let acquire = |ip: &str| limit.acquire(ip.parse().unwrap());
        let mut permits: Vec<_> = std::iter::from_fn(|| acquire("192.0.2.1")).collect();
        assert_eq!(permits.len(), 2 + PROBES_MAX);
        assert_eq!(permits.iter().position(|permit| permit.is_probe_only), Some(2));
        assert!(acquire("::ffff:192.0.2.1").is_none());
        assert!(!acquire("192.0.2.2").unwrap().is_probe_only);
        permits.remove(0);
        assert!(!acquire("192.0.2.1").unwrap().is_probe_only);
        permits.clear();
        assert!(lock(&limit.counts).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_reported_for_a_minute() {
        let limit = IpLimit::new(NonZeroUsize::new(2));
        limit.note_refusal(IpAddr::from([192, 0, 2, 1]));
        assert!(limit.problem().unwrap().contains("192.0.2.1"));
        tokio::time::sleep(NOTICE_TIME).await;
        assert_eq!(limit.problem(), None);
    }
}
