//! A store that one text names.

use std::sync::Arc;

use object_store::{Error, ObjectStore, Result};

use super::{Directory, S3Options, open_cloud, open_s3};
use crate::retries::Retries;

/// Opens a directory, `s3://BUCKET`, `http://HOST:PORT/BUCKET` (also `https`), `gs://BUCKET` or `az://CONTAINER`. Keys and region
/// come from the environment. Nobody is asked yet.
///
/// # Errors
/// If the text is none of them, or there are no keys.
pub fn open_url(url: &str, retries: Option<Retries>) -> Result<Arc<dyn ObjectStore>> {
    let Some((scheme, rest)) = url.split_once("://") else { return Ok(Arc::new(Directory::new(url))) };
    if matches!(scheme, "gs" | "az") {
        return open_cloud(url, retries);
    }
    let Some((endpoint, bucket)) = endpoint_and_bucket(scheme, rest) else {
        let reason = "expected a directory, s3://BUCKET or http://HOST:PORT/BUCKET, without keys or a prefix";
        return Err(Error::Generic { store: "URL", source: reason.into() });
    };
    let said = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let region = said("AWS_REGION").or_else(|| said("AWS_DEFAULT_REGION"));
    open_s3(&S3Options {
        endpoint: endpoint.or_else(|| said("AWS_ENDPOINT_URL_S3")).or_else(|| said("AWS_ENDPOINT_URL")),
        region: region.unwrap_or_else(|| "us-east-1".to_string()),
        bucket: bucket.to_string(),
        keys: None,
        retries,
    })
}

fn endpoint_and_bucket<'a>(scheme: &str, rest: &'a str) -> Option<(Option<String>, &'a str)> {
    // A URL is shown to people, so it must not have a password.
    let rest = Some(rest.trim_end_matches('/')).filter(|rest| !rest.contains(['@', '?', ' ']))?;
    let (endpoint, bucket) = match scheme {
        "s3" => (None, rest),
        "http" | "https" => {
            let (host, bucket) = rest.split_once('/')?;
            let endpoint = format!("{scheme}://{host}");
            reqwest::Url::parse(&endpoint).ok()?;
            (Some(endpoint), bucket)
        }
        _ => return None,
    };
    (!bucket.is_empty() && !bucket.contains('/')).then_some((endpoint, bucket))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_one_whole_bucket() {
        assert_eq!(endpoint_and_bucket("s3", "logs/"), Some((None, "logs")));
        assert_eq!(endpoint_and_bucket("http", "h:9/logs"), Some((Some("http://h:9".to_string()), "logs")));
        for url in
            ["s3://", "s3://logs/old", "http://h:9", "http://h:x/logs", "http://a:b@h/logs", "ftp://h/logs"]
        {
            assert!(open_url(url, None).unwrap_err().to_string().contains("expected a directory"), "{url}");
        }
    }
}
