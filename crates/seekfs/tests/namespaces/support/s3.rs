//! A real S3 server in this process, on a free port, with signatures and conditional writes.

use std::path::PathBuf;
use std::sync::Arc;

use hyper::Method;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;
use tokio::net::TcpListener;
use tokio::sync::Mutex;

/// Its keys.
pub(crate) const KEYS: (&str, &str) = ("dummy", "dummy-secret");

/// Serves the folders of a directory as buckets, to those who have the keys.
pub(crate) async fn serve(listener: TcpListener, dir: PathBuf, (id, secret): (&str, &str)) {
    let mut builder = S3ServiceBuilder::new(s3s_fs::FileSystem::new(dir).unwrap());
    builder.set_auth(SimpleAuth::from_single(id, secret));
    let service = builder.build();
    // It checks a condition first and writes later, so writes take turns. So do reads of a namespace's head: beside a
    // write, it would give the old bytes with the new ETag.
    let turn = Arc::new(Mutex::new(()));
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        // Else small answers wait 40 ms.
        stream.set_nodelay(true).unwrap();
        let (service, turn) = (service.clone(), Arc::clone(&turn));
        let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
            let (service, turn) = (service.clone(), Arc::clone(&turn));
            async move {
                let waits = request.method() == Method::PUT || request.uri().path().ends_with("/HEAD");
                let _turn = if waits { Some(turn.lock().await) } else { None };
                Service::call(&service, request).await
            }
        });
        tokio::spawn(async move {
            let server = Builder::new(TokioExecutor::new());
            let _client_is_gone = server.serve_connection(TokioIo::new(stream), service).await;
        });
    }
}
