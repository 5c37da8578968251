//! Sends the spans of requests to an OpenTelemetry collector, as the usual `OTEL_…` variables say.

use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing::{Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::registry::LookupSpan;

/// The target of what is sent.
const TARGET: &str = "request";
const ENDPOINTS: [&str; 2] = ["OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"];

/// Sends from a thread of its own, and the rest on drop. Spans that the collector does not take in time are lost.
#[derive(Debug)]
pub(crate) struct Export(SdkTracerProvider);

impl Export {
    /// `None` if no collector is named.
    pub(crate) fn start() -> anyhow::Result<Option<Export>> {
        if ENDPOINTS.iter().all(|name| crate::variables::find(name).is_none()) {
            return Ok(None);
        }
        // The HTTP client has no ciphers of its own.
        #[allow(deprecated, reason = "the other provider is a large C library")]
        let _installed = rustls::crypto::ring::default_provider().install_default();
        let exporter = SpanExporter::builder().with_http().build()?;
        Ok(Some(Export(SdkTracerProvider::builder().with_batch_exporter(exporter).build())))
    }

    pub(crate) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>(&self) -> impl Layer<S> + use<S> {
        let layer = tracing_opentelemetry::layer().with_tracer(self.0.tracer("lsfs"));
        layer.with_filter(Targets::new().with_target(TARGET, Level::DEBUG))
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown() {
            tracing::warn!(%error, "the last traces were not sent");
        }
    }
}
