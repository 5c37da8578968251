//! The XML in which S3 lists objects.

use percent_encoding::percent_decode_str;
use serde::Deserialize;

use crate::error::last_cause;
use crate::manifest::File;

/// An object in a listing.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ListedObject {
    pub(crate) key: String,
    pub(crate) size: u64,
    /// With quotes, as in a header. A few servers list none.
    pub(crate) e_tag: Option<String>,
    last_modified: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ListedPrefix {
    pub(crate) prefix: String,
}

/// One answer to `ListObjects` or `ListObjectsV2`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Listing {
    pub(crate) contents: Vec<ListedObject>,
    pub(crate) common_prefixes: Vec<ListedPrefix>,
    pub(crate) is_truncated: bool,
    pub(crate) next_continuation_token: Option<String>,
    encoding_type: String,
}

pub(crate) fn quoted(etag: &str) -> String {
    if etag.ends_with('"') { etag.to_string() } else { format!("\"{etag}\"") }
}

impl ListedObject {
    pub(crate) fn is(&self, object: &File) -> bool {
        self.size == object.size && (self.e_tag.is_none() || self.e_tag == object.etag.as_deref().map(quoted))
    }

    /// In whole seconds, as a header has it.
    pub(crate) fn modified_ms(&self) -> Option<i64> {
        Some(self.last_modified.as_ref()?.parse::<jiff::Timestamp>().ok()?.as_second() * 1000)
    }
}

impl Listing {
    pub(crate) fn parse(xml: &[u8]) -> Result<Listing, String> {
        // The page of some other server must not pass for an empty bucket.
        let xml = str::from_utf8(xml).ok().filter(|xml| xml.contains("<ListBucketResult"));
        let xml = xml.ok_or("the answer is no listing of S3; check the endpoint")?;
        let mut listing: Listing = quick_xml::de::from_str(xml)
            .map_err(|error| format!("the listing cannot be read: {}", last_cause(&error)))?;
        if listing.encoding_type == "url" {
            let keys = listing.contents.iter_mut().map(|object| &mut object.key);
            for name in keys.chain(listing.common_prefixes.iter_mut().map(|folder| &mut folder.prefix)) {
                *name = percent_decode_str(&name.replace('+', " ")).decode_utf8_lossy().into_owned();
            }
        }
        for object in &mut listing.contents {
            object.e_tag = object.e_tag.as_deref().filter(|etag| !etag.is_empty()).map(quoted);
        }
        listing.contents.sort_by(|one, other| one.key.cmp(&other.key));
        listing.common_prefixes.sort_by(|one, other| one.prefix.cmp(&other.prefix));
        listing.next_continuation_token.take_if(|token| !listing.is_truncated || token.is_empty());
        Ok(listing)
    }

    pub(crate) fn object(&self, key: &str) -> Option<&ListedObject> {
        self.contents
            .binary_search_by(|object| object.key.as_str().cmp(key))
            .ok()
            .map(|at| &self.contents[at])
    }

    pub(crate) fn has_folder(&self, prefix: &str) -> bool {
        self.common_prefixes.binary_search_by(|folder| folder.prefix.as_str().cmp(prefix)).is_ok()
    }

    /// Its keys, and then its prefixes.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let keys = self.contents.iter().map(|object| object.key.as_str());
        keys.chain(self.common_prefixes.iter().map(|folder| folder.prefix.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_decoded_only_if_the_store_has_encoded_them() {
        let names = |more: &str| {
            let object = "<Contents><Key> a+b%2B&amp; </Key><Size>1</Size></Contents>";
            let xml = format!("<ListBucketResult>{object}{more}</ListBucketResult>");
            Listing::parse(xml.as_bytes()).unwrap().names().collect::<String>()
        };
        assert_eq!([names(""), names("<EncodingType>url</EncodingType>")], [" a+b%2B& ", " a b+& "]);
        assert!(Listing::parse(b"<html><body>Log in</body></html>").is_err());
    }
}
