//! Sends the spans of requests to an OpenTelemetry collector, as the usual `OTEL_…` variables say.

use std::time::Duration;

use anyhow::{anyhow, bail};
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{SpanExporter, WithHttpConfig};
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing::{Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::registry::LookupSpan;

use crate::variables;

/// The target of what is sent.
const TARGET: &str = "request";
/// The only protocol that is built in.
const PROTOCOL: &str = "http/protobuf";
/// The default of the specification.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends from a thread of its own, and the rest on drop. Spans that the collector does not take in time are lost.
#[derive(Debug)]
pub(crate) struct Export(SdkTracerProvider);

impl Export {
    /// The environment must name a collector.
    pub(crate) fn start() -> anyhow::Result<Export> {
        // The HTTP client has no ciphers of its own.
        #[allow(deprecated, reason = "the other provider is a large C library")]
        let _installed = rustls::crypto::ring::default_provider().install_default();
        if let Some(named) = variables::text("OTEL_TRACES_EXPORTER")
            && !named.split(',').any(|name| name.trim().eq_ignore_ascii_case("otlp"))
        {
            bail!("OTEL_TRACES_EXPORTER is {named}, and this program has only otlp");
        }
        let protocols = ["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"];
        if let Some((name, protocol)) = protocols.into_iter().find_map(variables::find)
            && !protocol.eq_ignore_ascii_case(PROTOCOL)
        {
            bail!("{name} is {}, and this program has only {PROTOCOL}", protocol.display());
        }
        let builder = || SpanExporter::builder().with_http();
        let exporter = match builder().build() {
            Ok(exporter) => exporter,
            Err(_) => builder().with_http_client(client_without_certificates()?).build()?,
        };
        Ok(Export(SdkTracerProvider::builder().with_batch_exporter(exporter).build()))
    }

    pub(crate) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>(&self) -> impl Layer<S> + use<S> {
        let layer = tracing_opentelemetry::layer().with_tracer(self.0.tracer("lsfs"));
        layer.with_filter(Targets::new().with_target(TARGET, Level::DEBUG))
    }
}

/// The exporter's own client cannot be built on a system without certificates, such as a bare image. `http://` needs none.
fn client_without_certificates() -> anyhow::Result<reqwest::blocking::Client> {
    let timeouts = ["OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "OTEL_EXPORTER_OTLP_TIMEOUT"];
    let milliseconds = timeouts.into_iter().find_map(|name| variables::text(name)?.parse().ok());
    let timeout = milliseconds.map_or(TIMEOUT, Duration::from_millis);
    // It must not be built on a thread of Tokio.
    let build = move || reqwest::blocking::Client::builder().timeout(timeout).tls_certs_only([]).build();
    let built = std::thread::Builder::new().spawn(build)?.join();
    Ok(built.map_err(|_| anyhow!("the HTTP client could not be built"))??)
}

impl Drop for Export {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown() {
            tracing::warn!(%error, "the last traces were not sent");
        }
    }
}
