//! Released versions verify a signature over those of its listed headers that the request has, while `s3s` takes the list as it is.
//!
//! A signature covers the headers that are present, so normalizing the list admits nothing that its sender could not send itself.

use axum::extract::{Query, Request};
use axum::http::{HeaderValue, Uri, header};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use s3s_sigv4::{
    PresignedUrlV4, calculate_signature, create_presigned_canonical_request,
    create_presigned_canonical_request_with_raw_uri_path, create_string_to_sign,
};
use subtle::ConstantTimeEq;

use super::gate::Gate;

/// Takes absent names out of the list of signed headers.
pub(super) fn normalize(request: &mut Request, gate: &dyn Gate) {
    if let Some(authorization) = normalized_authorization(request) {
        request.headers_mut().insert(header::AUTHORIZATION, authorization);
    }
    if let Some(url) = normalized_presigned_url(request, gate) {
        *request.uri_mut() = url;
    }
}

/// A name with capitals counts as absent.
fn values<'a>(request: &'a Request, name: &str) -> Vec<&'a [u8]> {
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Vec::new();
    }
    let mut values: Vec<&[u8]> = request.headers().get_all(name).iter().map(HeaderValue::as_bytes).collect();
    // HTTP/2 has the host in its URI.
    if values.is_empty() && name == "host" {
        values.extend(request.uri().authority().map(|host| host.as_str().as_bytes()));
    }
    values
}

/// This list is also sorted.
fn normalized_authorization(request: &Request) -> Option<HeaderValue> {
    let [shown] = values(request, header::AUTHORIZATION.as_str())[..] else { return None };
    let (before, rest) = str::from_utf8(shown).ok()?.rsplit_once("SignedHeaders=")?;
    let (names, after) = rest.split_once(',')?;
    let mut present: Vec<&str> = names.split(';').filter(|name| !values(request, name).is_empty()).collect();
    present.sort_unstable();
    format!("{before}SignedHeaders={},{after}", present.join(";")).try_into().ok()
}

/// This list is part of what is signed, so a URL with a correct signature is signed again. `s3s` checks the rest, such as its expiry.
fn normalized_presigned_url(request: &Request, gate: &dyn Gate) -> Option<Uri> {
    let uri = request.uri();
    uri.query().filter(|_| gate.checks_signatures())?;
    let Query(query) = Query::<Vec<(String, String)>>::try_from_uri(uri).ok()?;
    let url = PresignedUrlV4::parse(&query, u32::MAX).ok()?;
    let present: Vec<&str> =
        url.signed_headers.iter().copied().filter(|name| !values(request, name).is_empty()).collect();
    if present.len() == url.signed_headers.len() {
        return None;
    }
    let lines = present.iter().flat_map(|&name| {
        values(request, name).into_iter().map(move |value| Some((name, str::from_utf8(value).ok()?)))
    });
    let headers: Vec<(&str, &str)> = lines.collect::<Option<_>>()?;

    let secret = gate.secret(url.credential.access_key_id)?;
    let (date, region, service) = (&url.amz_date, url.credential.aws_region, url.credential.aws_service);
    let sign = |canonical: &str| {
        let text = create_string_to_sign(canonical, date, region, service);
        calculate_signature(&text, &secret, date, region, service)
    };
    let (method, path) = (request.method().as_str(), percent_decode_str(uri.path()).decode_utf8().ok()?);
    let is_correct =
        |canonical: String| bool::from(sign(&canonical).as_bytes().ct_eq(url.signature.as_bytes()));
    // As in `s3s`, a path with reserved characters may be signed as it is sent.
    let is_raw = uri.path().bytes().any(|byte| !byte.is_ascii_alphanumeric() && !b"-_.~/%".contains(&byte));
    let is_signed = is_correct(create_presigned_canonical_request(method, &path, &query, &headers))
        || is_raw
            && is_correct(create_presigned_canonical_request_with_raw_uri_path(
                method,
                uri.path(),
                &query,
                &headers,
            ));
    if !is_signed {
        return None;
    }

    let mut query = query.clone();
    query.retain(|(name, _)| name != "X-Amz-SignedHeaders" && name != "X-Amz-Signature");
    query.push(("X-Amz-SignedHeaders".into(), present.join(";")));
    let signature = sign(&create_presigned_canonical_request(method, &path, &query, &headers));
    let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
    let pairs =
        String::from_iter(query.iter().map(|(name, value)| format!("{}={}&", encode(name), encode(value))));
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(format!("{}?{pairs}X-Amz-Signature={signature}", uri.path()).parse().ok()?);
    Uri::from_parts(parts).ok()
}
