//! Applies user quotas to records over HTTP and gRPC. A call waits before its body is read, and a stream also between its messages.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::body::{Frame, SizeHint};
use proglog_node::access::Caller;
use proglog_node::meta::QuotaKey;

use super::{Context, Meter};
use crate::doors::http::Failed;

/// An HTTP request that would wait longer gets status 429: unlike a gRPC call, it is not authorized again afterwards.
const HTTP_WAIT_MAX: Duration = Duration::from_secs(5);

/// An extension of a streamed response. It is called before each pause, to free memory that others need.
#[derive(Clone)]
pub(in crate::doors) struct OnThrottle(pub(in crate::doors) Arc<dyn Fn() + Send + Sync>);

/// The quota that a request counts against, and whether it is a stream.
fn classify(method: &Method, path: &str) -> Option<(QuotaKey, bool)> {
    let operation =
        path.strip_prefix("/log.v1.Log/").or_else(|| path.strip_prefix("/v1/topics/")?.split('/').nth(1))?;
    match operation {
        "records" | "webhook" if method == Method::POST => Some((QuotaKey::ProducerByteRate, false)),
        "Produce" => Some((QuotaKey::ProducerByteRate, false)),
        "ProduceStream" => Some((QuotaKey::ProducerByteRate, true)),
        "Consume" | "records" => Some((QuotaKey::ConsumerByteRate, false)),
        "ConsumeStream" | "tail" => Some((QuotaKey::ConsumerByteRate, true)),
        _ => None,
    }
}

/// Middleware for authenticated requests.
pub(in crate::doors) async fn enforce(
    State(context): State<Arc<Context>>,
    request: Request,
    next: Next,
) -> Response {
    let kind = classify(request.method(), request.uri().path());
    let caller = request.extensions().get::<Arc<Caller>>().cloned();
    let (Some((key, is_stream)), Some(caller)) = (kind, caller) else { return next.run(request).await };
    match Meter::find(&context, key, &caller, None) {
        Some(meter) => {
            let delay = meter.charge(&context, 0);
            if delay.remaining() > HTTP_WAIT_MAX && request.uri().path().starts_with("/v1/") {
                return too_many_requests(key, delay.remaining());
            }
            Box::pin(delay.wait(&context)).await;
        }
        // A quota may be set while it runs.
        None if is_stream => {}
        None => return next.run(request).await,
    }
    let metered = move |body: Body, on_throttle: Option<OnThrottle>| {
        Body::new(Metered { body, context, caller, key, is_stream, on_throttle, pause: None })
    };
    match key {
        QuotaKey::ProducerByteRate => next.run(request.map(|body| metered(body, None))).await,
        QuotaKey::ConsumerByteRate => {
            let mut response = next.run(request).await;
            let on_throttle = response.extensions_mut().remove::<OnThrottle>();
            response.map(|body| metered(body, on_throttle))
        }
    }
}

fn too_many_requests(key: QuotaKey, delay: Duration) -> Response {
    let seconds = delay.as_secs() + 1;
    let reason = format!("the quota {} is exceeded: try again in {seconds} s", key.name());
    ([(header::RETRY_AFTER, seconds.to_string())], Failed(StatusCode::TOO_MANY_REQUESTS, reason))
        .into_response()
}

/// A body whose bytes are charged as they pass.
struct Metered {
    body: Body,
    context: Arc<Context>,
    caller: Arc<Caller>,
    key: QuotaKey,
    /// Other bodies never pause: they hold their memory until they end.
    is_stream: bool,
    on_throttle: Option<OnThrottle>,
    pause: Option<BoxFuture<'static, ()>>,
}

impl HttpBody for Metered {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        task: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if let Some(pause) = &mut this.pause {
            ready!(pause.as_mut().poll(task));
            this.pause = None;
        }
        let next = ready!(Pin::new(&mut this.body).poll_frame(task));
        if let Some(Ok(frame)) = &next
            && let Some(data) = frame.data_ref()
            && let Some(meter) = Meter::find(&this.context, this.key, &this.caller, None)
        {
            let delay = meter.charge(&this.context, data.len());
            if this.is_stream && !delay.remaining().is_zero() {
                if let Some(OnThrottle(free_memory)) = &this.on_throttle {
                    free_memory();
                }
                let context = Arc::clone(&this.context);
                this.pause = Some(Box::pin(async move { delay.wait(&context).await }));
            }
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
