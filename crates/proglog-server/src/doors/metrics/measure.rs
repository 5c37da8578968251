//! Counts requests of HTTP and gRPC. It is no layer of the router, which would allocate for each of them.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use futures_util::TryFutureExt;
use hyper::body::{Body, Frame, SizeHint};
use hyper::service::Service;
use proglog_replication::metrics::{Door, FailureCounts, Kind, Metrics};
use prometheus_client::metrics::counter::Counter;
use tracing::Instrument;

use crate::doors::guard::is_grpc;
use crate::doors::ip_limit::is_probe;
use crate::doors::lobby::Busy;

/// Has a request answered in its span. Its time ends with the head of the answer: a stream may go on for days.
pub(in crate::doors) fn measure<In, Out, S>(
    metrics: &Arc<Metrics>,
    peer: SocketAddr,
    busy: Busy,
    routes: &S,
    request: Request<In>,
) -> impl Future<Output = Result<Response<Counted<Out>>, S::Error>> + use<In, Out, S>
where
    S: Service<Request<Counted<In>>, Response = Response<Out>>,
{
    // Without the query, which may hold a secret.
    let path = request.uri().path();
    let (door, kind) = match path {
        _ if !is_grpc(request.headers()) => (Door::Http, Kind::Other),
        "/log.v1.Log/Produce" => (Door::Grpc, Kind::Produce),
        "/log.v1.Log/Consume" | "/log.v1.Log/ConsumeStream" => (Door::Grpc, Kind::Consume),
        _ => (Door::Grpc, Kind::Other),
    };
    let timed = metrics.request(door, kind, path, Some(peer));
    let (received, sent) = (metrics.door(door).received_bytes.clone(), metrics.door(door).sent_bytes.clone());
    let failures = match door {
        // A probe's 503 is its result.
        Door::Http if is_probe(path) => None,
        _ if path == "/log.v1.Log/ProduceStream" && matches!(door, Door::Grpc) => {
            Some(metrics.door(door).failures(Kind::Produce).clone())
        }
        _ => Some(metrics.door(door).failures(kind).clone()),
    };
    let answered =
        routes.call(request.map(|body| Counted { body, bytes: received, failures: None, _busy: None }));
    answered.instrument(timed.span.clone()).map_ok(move |response| {
        drop(timed);
        let status = response.status().as_u16() as i16;
        let error = match door {
            Door::Grpc => {
                grpc_error(response.headers()).or((status >= 400).then_some(tonic::Code::Unknown as i16))
            }
            _ => (status >= 400).then_some(status),
        };
        if let (Some(failures), Some(code)) = (&failures, error) {
            failures.count(code);
        }
        let failures = failures.filter(|_| error.is_none() && matches!(door, Door::Grpc));
        response.map(|body| Counted { body, bytes: sent, failures, _busy: Some(busy) })
    })
}

fn grpc_error(headers: &HeaderMap) -> Option<i16> {
    let code = tonic::Code::from_bytes(headers.get("grpc-status")?.as_bytes());
    (code != tonic::Code::Ok).then_some(code as i16)
}

/// A body whose bytes are counted as they pass.
pub(in crate::doors) struct Counted<B> {
    body: B,
    bytes: Counter,
    /// Set while a gRPC response can still fail in its trailers.
    failures: Option<FailureCounts>,
    /// A connection is not idle until its answers have ended.
    _busy: Option<Busy>,
}

impl<B: Body<Data = Bytes> + Unpin> Body for Counted<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &next
            && let Some(data) = frame.data_ref()
        {
            self.bytes.inc_by(data.len() as u64);
        }
        if let (Some(Ok(frame)), Some(failures)) = (&next, &self.failures)
            && let Some(code) = frame.trailers_ref().and_then(grpc_error)
        {
            failures.count(code);
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
