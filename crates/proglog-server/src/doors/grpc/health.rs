//! The service `grpc.health.v1.Health`. It says what `/readyz` does, and like that needs no login.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures_util::{StreamExt, stream};
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::Responses;
use super::service::log_server::SERVICE_NAME;
use crate::doors::context::{Context, stopping};

/// A request names a service, and strangers may send one.
const REQUEST_BYTES_MAX: usize = 1 << 10;
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(super) fn routes(context: Arc<Context>) -> Router {
    let service = HealthServer::new(Probe(context)).max_decoding_message_size(REQUEST_BYTES_MAX);
    tonic::service::Routes::new(service).into_axum_router().reset_fallback()
}

#[derive(Clone)]
struct Probe(Arc<Context>);

impl Probe {
    async fn look(&self) -> HealthCheckResponse {
        let status = self
            .0
            .node
            .admin()
            .readiness()
            .await
            .map_or(ServingStatus::NotServing, |()| ServingStatus::Serving);
        HealthCheckResponse { status: status.into() }
    }
}

fn expect_known(request: &Request<HealthCheckRequest>) -> Result<(), Status> {
    match &*request.get_ref().service {
        "" | SERVICE_NAME => Ok(()),
        _ => Err(Status::not_found("service not registered")),
    }
}

#[tonic::async_trait]
impl Health for Probe {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        expect_known(&request)?;
        Ok(Response::new(self.look().await))
    }

    type WatchStream = Responses<HealthCheckResponse>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Responses<HealthCheckResponse>>, Status> {
        expect_known(&request)?;
        let changes = stream::unfold((self.clone(), None), |(probe, said)| async move {
            loop {
                match probe.look().await {
                    now if Some(now) != said => return Some((Ok(now), (probe, Some(now)))),
                    _ => tokio::time::sleep(LOOK_EVERY).await,
                }
            }
        });
        let mut stop = self.0.stop.clone();
        Ok(Response::new(Box::pin(changes.take_until(async move { stopping(&mut stop).await }))))
    }
}
