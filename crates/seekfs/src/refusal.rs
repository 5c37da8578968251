//! What an object store says when it refuses a request, as a sentence.

use std::fmt;
use std::time::Duration;

use reqwest::{Response, StatusCode, header};
use serde::Deserialize;

/// What each sentence begins with. `object_store` keeps only the text of a refusal, and by this it is found again.
const BEGINNING: &str = "the object store ";
const NO_BUCKET: &str = "has no such bucket";
/// So much of a refusal is read, within this time.
const BYTES_MAX: usize = 16 << 10;
const READING_TIME: Duration = Duration::from_secs(5);

/// The XML of S3, Google and Azure. STS has it one level down.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Explanation {
    code: String,
    message: String,
    region: Option<String>,
    error: Option<Box<Explanation>>,
}

/// An answer that is no success.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    pub(crate) retry_after: Option<Duration>,
    explanation: Explanation,
    /// The server and the first part of the path, which is the bucket.
    place: String,
}

impl Refusal {
    pub(crate) async fn of(mut answer: Response) -> Refusal {
        let mut body = Vec::new();
        let read = async {
            while body.len() < BYTES_MAX
                && let Ok(Some(piece)) = answer.chunk().await
            {
                body.extend(piece);
            }
        };
        let _late = tokio::time::timeout(READING_TIME, read).await;
        // Each level of nesting takes stack.
        let xml = str::from_utf8(&body).ok().filter(|xml| xml.matches("Error").count() < 16);
        let mut outer: Explanation =
            xml.and_then(|xml| quick_xml::de::from_str(xml).ok()).unwrap_or_default();
        let mut explanation = outer.error.take().map_or(outer, |inner| *inner);
        let text = |name: &str| answer.headers().get(name).and_then(|value| value.to_str().ok());
        explanation.region = text("x-amz-bucket-region").map(str::to_string).or(explanation.region);
        let retry_after = text(header::RETRY_AFTER.as_str()).and_then(|seconds| seconds.parse().ok());
        let (url, status) = (answer.url(), answer.status());
        let place = format!(
            "{}/{}",
            url.origin().ascii_serialization(),
            url.path().split('/').nth(1).unwrap_or_default()
        );
        Refusal { status, retry_after: retry_after.map(Duration::from_secs), explanation, place }
    }

    /// Whether the store asks for fewer requests.
    pub(crate) fn is_throttling(&self) -> bool {
        matches!(self.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE)
    }

    /// Which setting is wrong, if one is: no second request would pass.
    pub(crate) fn cause(&self) -> Option<String> {
        let Explanation { code, region, .. } = &self.explanation;
        let of_region = || match region {
            Some(region) => format!("has the bucket in the region {region}; set AWS_REGION={region}"),
            None => "has the bucket in another region; set AWS_REGION".to_string(),
        };
        Some(match (code.as_str(), self.status.as_u16()) {
            ("NoSuchBucket" | "InvalidBucketName" | "ContainerNotFound", _) => {
                format!("{NO_BUCKET}: {}", self.place)
            }
            ("AuthorizationHeaderMalformed" | "IllegalLocationConstraintException" | "InvalidRegion", _)
            | (_, 301) => of_region(),
            ("", 400) if region.is_some() => of_region(),
            ("InvalidAccessKeyId", _) => "does not know the access key".to_string(),
            ("SignatureDoesNotMatch", _) => "has another secret key for this access key".to_string(),
            ("ExpiredToken" | "TokenRefreshRequired", _) => {
                "says that the access keys have expired".to_string()
            }
            ("InvalidToken" | "InvalidTokenId", _) => "does not know the session token".to_string(),
            ("RequestTimeTooSkewed", _) => "says that the clock of this machine is wrong".to_string(),
            (_, 401 | 403) => format!("denies these keys access to {}", self.place),
            _ => return None,
        })
    }

    /// Status, code and message.
    pub(crate) fn detail(&self) -> String {
        let Explanation { code, message, .. } = &self.explanation;
        let parts = [self.status.to_string(), code.clone(), message.chars().take(300).collect()];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ")
    }

    pub(crate) fn into_error(self, key: &str) -> object_store::Error {
        let source = self.to_string().into();
        match self.cause() {
            Some(_) => object_store::Error::PermissionDenied { path: key.to_string(), source },
            None => object_store::Error::Generic { store: "S3", source },
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cause() {
            Some(cause) => write!(f, "{BEGINNING}{cause} ({})", self.detail()),
            None => write!(f, "{BEGINNING}answers {}", self.detail()),
        }
    }
}

/// The refusal that a longer message ends with.
pub(crate) fn sentence_in(message: &str) -> Option<&str> {
    message.find(BEGINNING).map(|at| &message[at..])
}

pub(crate) fn is_of_missing_bucket(message: &str) -> bool {
    message.strip_prefix(BEGINNING).is_some_and(|rest| rest.starts_with(NO_BUCKET))
}
