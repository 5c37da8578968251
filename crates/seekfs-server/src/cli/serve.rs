//! `seekfs serve`: files over HTTP and S3, and the mounts that the configuration has.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::anyhow;
use axum::Router;
use axum::http::Request;
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use lsfs_terminal::output;
use lsfs_terminal::stop::StopRequest;
use seekfs::{Objects, SeekFs};
use tokio::net::{TcpListener, lookup_host};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::exit::WrongUsage;
use super::settings::Settings;
use super::{TIDY_EVERY, mount};
use crate::config::Config;
use crate::http;
use crate::s3::{self, Buckets};

/// The head of a request must arrive within this time. Clients of HTTP/2 are asked as often whether they are still there, and must
/// have asked something by then.
const HEAD_TIME: Duration = Duration::from_secs(30);
/// A client of HTTP/2 must answer a ping within this time. It waits in the sockets after megabytes that a slow one has yet to read.
const PING_TIME: Duration = Duration::from_secs(300);
/// After an error of the system, such as too many open files, the next connection is taken after this time.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Answers that are on their way have so long when the server stops.
const STOP_TIME: Duration = Duration::from_secs(10);

/// Serve the files of all namespaces over HTTP, and as buckets of S3
///
/// S3 clients use the server's address as their endpoint. A bucket is a namespace, and NS.v12 one of its versions; --api-objects adds
/// plain buckets of the object store. With --api-tokens, the access key is a token's name, and the secret key is the token.
///
/// The web console has the same address. Data is cached in memory, and on disk if --cache-l2-segment-path names a directory. Ctrl-C and
/// SIGTERM shut the server down gracefully.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  seekfs serve --s3-endpoint /srv/objects
  seekfs serve --config /etc/seekfs.toml
  seekfs serve --s3-bucket data --cache-l2-segment-path /var/cache/seekfs
  seekfs serve --api-objects raw,checkpoints --api-objects-write true")]
pub(super) struct ServeArgs {}

async fn listen(config: &Config) -> anyhow::Result<TcpListener> {
    let address = &config.api.listen;
    let wrong = |reason: String| WrongUsage(format!("api.listen is {address:?}: {reason}"));
    let mut found =
        lookup_host(address).await.map_err(|error| wrong(format!("{error}; expected HOST:PORT")))?;
    let found: SocketAddr = found.next().ok_or_else(|| wrong("there is no such host".to_string()))?;
    if !found.ip().is_loopback() && config.api.tokens.is_empty() {
        let reason =
            "others than this machine could read everything; set api.tokens first, as {'*' = \"secret\"}";
        return Err(wrong(reason.to_string()).into());
    }
    TcpListener::bind(found).await.map_err(|error| {
        anyhow!("could not listen on {address}: {error}; --api-listen HOST:PORT names another one")
    })
}

/// Takes connections until the server stops, and returns when all are done.
async fn accept(listener: TcpListener, router: Router, mut stopped: oneshot::Receiver<()>) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIME);
    let mut http2 = builder.http2();
    http2.timer(TokioTimer::new()).keep_alive_interval(HEAD_TIME).keep_alive_timeout(PING_TIME);
    let connections = GracefulShutdown::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _stopped = &mut stopped => break,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "no connection can be taken");
                tokio::time::sleep(ACCEPT_AGAIN_AFTER).await;
                continue;
            }
        };
        // It is slower without, and that is all.
        let _slower = stream.set_nodelay(true);
        let (has_asked, routes) =
            (Arc::new(AtomicBool::new(false)), TowerToHyperService::new(router.clone()));
        let asks = Arc::clone(&has_asked);
        let service = service_fn(move |request: Request<Incoming>| {
            asks.store(true, Ordering::Relaxed);
            routes.call(request)
        });
        let connection = builder.serve_connection(TokioIo::new(stream), service).into_owned();
        let connection = connections.watch(connection);
        tokio::spawn(async move {
            tokio::pin!(connection);
            let ended = match timeout(HEAD_TIME, &mut connection).await {
                Ok(ended) => ended,
                // It may keep others out.
                Err(_) if !has_asked.load(Ordering::Relaxed) => return,
                Err(_) => connection.await,
            };
            if let Err(error) = ended {
                tracing::debug!(%error, "a connection was ended");
            }
        });
    }
    connections.shutdown().await;
}

pub(super) fn run(runtime: &Runtime, settings: &Settings, _: &ServeArgs) -> anyhow::Result<()> {
    let (config, stop) = (settings.config()?, StopRequest::install_for_server()?);
    config.mount.iter().try_for_each(crate::mount::check_supported)?;
    let mut cached = match config.options().disk {
        Some((dir, _)) => format!("what was read is kept in {}", dir.display()),
        None => "nothing is kept over restarts without --cache-l2-segment-path".to_string(),
    };
    let place = runtime.block_on(settings.place())?;
    if let Some(directory) = config.store_directory().filter(|directory| !directory.exists()) {
        tracing::warn!("{} does not exist yet; `lsfs publish` creates it", directory.display());
    }
    let (store, buckets) = (runtime.block_on(settings.store_for_cache())?, config.open_buckets()?);
    let listener = runtime.block_on(listen(&config))?;
    let address = listener.local_addr()?;
    let is_own = |host| {
        config.s3.endpoint.as_deref().map(|url| url.trim_end_matches('/'))
            == Some(&format!("http://{host}:{}", address.port()))
    };
    if is_own(address.ip().to_string())
        || is_own("localhost".into())
        || address.ip().is_unspecified() && is_own("127.0.0.1".into())
    {
        let reason = "the store would be this server itself; name the real one with --s3-endpoint, and set AWS_ENDPOINT_URL for clients only";
        return Err(WrongUsage(reason.to_string()).into());
    }
    let other_buckets = runtime.block_on(settings.other_buckets(false))?;
    let fs = {
        // The cache has tasks of its own.
        let _entered = runtime.enter();
        SeekFs::new(Arc::clone(&store), &config.options()).with_buckets(&other_buckets)
    };
    let objects = buckets.into_iter().map(|bucket| (bucket.name().to_string(), Objects::new(&fs, bucket)));
    let buckets = Buckets {
        fs: fs.clone(),
        objects: objects.collect(),
        is_writable: config.api.objects_write,
        of_namespaces: Some(config.bucket().to_string()),
    };
    let mut router = http::router(fs.clone(), config.tokens()).merge(http::state_router(fs.clone()));
    let s3 = s3::router(buckets.clone(), Arc::new(config.tokens()));
    if config.api.development {
        router = router.merge(http::development_router(store));
    }
    if let Some(owner) = fs.cache_owner() {
        cached = format!("it reads through {owner}, which has the disk cache");
    } else {
        // Only then: a server that reads through another one, and is asked by it, would wait for itself.
        router = router.merge(http::peer_router(fs.clone(), buckets.objects, config.tokens()));
        let is_everywhere = address.ip().is_unspecified();
        fs.serves_at(if is_everywhere { (Ipv4Addr::LOCALHOST, address.port()).into() } else { address });
    }
    let router = http::with_console(router, s3, fs.clone(), config.tokens());
    let (stopping, stopped) = oneshot::channel::<()>();
    let serving = runtime.spawn(accept(listener, router, stopped));
    let mut more = String::new();
    if !config.api.objects.is_empty() {
        let writes = if config.api.objects_write { ", and passes writes on" } else { "" };
        more += &format!("; it serves the buckets {} as they are{writes}", config.api.objects.join(", "));
    }
    if !config.cache.peers.is_empty() {
        more += &format!("; its peers are {}", config.cache.peers.join(", "));
    }
    output::print(
        format!(
            "seekfs serves http://{address}; the namespaces are in {place}{more}; {cached}; Ctrl-C stops it\n"
        )
        .as_bytes(),
    )?;
    let mounts = config.mount.iter().map(|options| mount::start(&fs, &config, options, runtime));
    let mounts = mounts.collect::<anyhow::Result<Vec<_>>>()?;
    while !stop.wait(TIDY_EVERY)? {
        lsfs::io::return_freed_memory();
    }
    drop((mounts, stopping));
    // Who does not read its answer does not keep the server.
    let _late = runtime.block_on(async { timeout(STOP_TIME, serving).await });
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn half_a_request_is_not_waited_for_without_end() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (_stopping, stopped) = oneshot::channel();
        tokio::spawn(accept(listener, Router::new(), stopped));
        for sent in ["", "GET / HTTP/1.1\r\nHost:", "PRI", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(sent.as_bytes()).await.unwrap();
            let ended = timeout(3 * HEAD_TIME, stream.read_to_end(&mut Vec::new())).await;
            ended.unwrap_or_else(|_| panic!("the connection stays after {sent:?}")).unwrap();
        }
    }
}
