//! A store that one text names.

use std::sync::Arc;

use object_store::{Error, ObjectStore, Result};

use super::s3::split_prefix;
use super::{Directory, S3Options, open_cloud, open_s3};
use crate::retries::Retries;

/// A place in a bucket: `s3://BUCKET/PREFIX`, or `https://HOST:PORT/BUCKET/PREFIX`. The prefix is optional, and is not escaped.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct S3Url {
    /// The server, if the URL names one.
    pub endpoint: Option<String>,
    /// The bucket.
    pub bucket: String,
    /// Empty, or with a slash at its end.
    pub prefix: String,
}

impl S3Url {
    /// Reads a URL. `None` if it is not of S3, or has a password: URLs are shown to people.
    pub fn parse(url: &str) -> Option<S3Url> {
        let (endpoint, path) = match url.split_once("://")? {
            ("s3" | "s3a", path) => (None, path),
            (scheme @ ("http" | "https"), rest) if !rest.contains('?') => {
                let (host, path) = rest.split_once('/').filter(|(host, _)| !host.contains(['@', ' ']))?;
                let endpoint = format!("{scheme}://{host}");
                reqwest::Url::parse(&endpoint).ok()?;
                (Some(endpoint), path)
            }
            _ => return None,
        };
        let (bucket, prefix) = split_prefix(path);
        // A secret may have a slash.
        let has_password = bucket.contains(':') && prefix.contains('@');
        let is_plain = !bucket.is_empty() && !bucket.contains(['@', '?', ' ']) && !has_password;
        is_plain.then(|| S3Url { endpoint, bucket: bucket.to_string(), prefix })
    }

    /// Bucket and prefix, as [`S3Options::bucket`] has them.
    pub fn path(&self) -> String {
        format!("{}/{}", self.bucket, self.prefix).trim_end_matches('/').to_string()
    }
}

/// Opens a directory, an [`S3Url`], `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`. All else comes from where the tools of that cloud
/// take it. Nobody is asked yet.
///
/// # Errors
/// If the text is none of them, or there are no keys.
pub fn open_url(url: &str, retries: Option<Retries>) -> Result<Arc<dyn ObjectStore>> {
    let Some((scheme, _)) = url.split_once("://") else { return Ok(Arc::new(Directory::new(url))) };
    if matches!(scheme, "gs" | "az") {
        return open_cloud(url, retries);
    }
    let Some(url) = S3Url::parse(url) else {
        let reason =
            "expected a directory, s3://BUCKET/PREFIX or http://HOST:PORT/BUCKET/PREFIX, without keys";
        return Err(Error::Generic { store: "URL", source: reason.into() });
    };
    let usual = S3Options::from_env();
    open_s3(&S3Options { bucket: url.path(), endpoint: url.endpoint.or(usual.endpoint), retries, ..usual })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_bucket_and_a_prefix() {
        let parts = |url| {
            S3Url::parse(url).map(|url| [url.endpoint.unwrap_or_default(), url.bucket, url.prefix]).unwrap()
        };
        assert_eq!(parts("s3://logs/"), ["", "logs", ""]);
        assert_eq!(parts("s3://logs/a b/c@d"), ["", "logs", "a b/c@d/"]);
        assert_eq!(parts("http://h:9/logs/old/"), ["http://h:9", "logs", "old/"]);
        for url in
            ["s3://", "s3://a:b/c@logs", "http://h:9", "http://h:x/logs", "http://a:b@h/logs", "ftp://h/logs"]
        {
            assert!(open_url(url, None).unwrap_err().to_string().contains("expected a directory"), "{url}");
        }
    }

    #[test]
    fn fuzz_a_url_that_is_read_is_read_the_same_again() {
        // The parser of bucket listings shares this target.
        let listing = "<ListBucketResult><Contents><Key>a+b%2B&amp;</Key><Size>1</Size></Contents>\
                       <EncodingType>url</EncodingType></ListBucketResult>";
        lsfs_proof::fuzz_target(&["http://h:9/logs/a/b", listing], |text| {
            let _listing = crate::store::listing::Listing::parse(text);
            let Some(url) = S3Url::parse(&String::from_utf8_lossy(text)) else { return };
            assert_eq!(S3Url::parse(&format!("s3://{}", url.path())), Some(S3Url { endpoint: None, ..url }));
        });
    }
}
