//! Counts requests of HTTP and gRPC. It is no layer of the router, which would allocate for each of them.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::http::{Request, Response};
use bytes::Bytes;
use futures_util::TryFutureExt;
use hyper::body::{Body, Frame, SizeHint};
use hyper::service::Service;
use proglog_replication::metrics::{Door, Kind, Metrics};
use prometheus_client::metrics::counter::Counter;
use tracing::Instrument;

use crate::doors::guard::is_grpc;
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
    let answered = routes.call(request.map(|body| Counted { body, bytes: received, _busy: None }));
    answered.instrument(timed.span.clone()).map_ok(move |response| {
        drop(timed);
        response.map(|body| Counted { body, bytes: sent, _busy: Some(busy) })
    })
}

/// A body whose bytes are counted as they pass.
pub(in crate::doors) struct Counted<B> {
    body: B,
    bytes: Counter,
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
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
