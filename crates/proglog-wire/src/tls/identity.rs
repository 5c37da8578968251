//! Whom a certificate names.

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Tag, ToDer};
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::AttributeTypeAndValue;

/// The attributes that RFC 2253 has a keyword for.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// The names in a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateIdentity {
    /// The distinguished name as Java's `X500Principal.getName()` writes it. It may be empty.
    pub subject: String,
    /// The common names, in encoded order and without escapes.
    pub common_names: Vec<String>,
    /// The first common name, else the first alternative name.
    pub legacy_name: Option<String>,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: i64,
}

impl CertificateIdentity {
    /// Reads a certificate without verifying it. `None` if it is malformed.
    pub fn parse(der: &[u8]) -> Option<CertificateIdentity> {
        let (_, parsed) = parse_x509_certificate(der).ok()?;
        let mut parts = Vec::new();
        for part in parsed.subject().iter_rdn() {
            parts.push(part.iter().map(format_attribute).collect::<Option<Vec<_>>>()?.join("+"));
        }
        parts.reverse();
        let common_names = parsed.subject().iter_common_name().map(|name| text(name).or_else(|| hex(name)));
        let common_names = common_names.collect::<Option<Vec<_>>>()?;
        Some(CertificateIdentity {
            subject: parts.join(","),
            common_names,
            legacy_name: certified_name(&CertificateDer::from(der)).map(|(name, _)| name),
            expires_ms: parsed.validity().not_after.timestamp() * 1000,
        })
    }
}

/// Whom a certificate names, and when it expires: its common name, else its first alternative name.
pub fn certified_name(certificate: &CertificateDer<'_>) -> Option<(String, i64)> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let name = match parsed.subject().iter_common_name().next() {
        Some(common) => common.as_str().ok()?.to_string(),
        None => text_of(parsed.subject_alternative_name().ok()??.value.general_names.first()?)?,
    };
    Some((name, parsed.validity().not_after.timestamp() * 1000))
}

/// The hosts that a certificate names.
#[cfg(feature = "cli")]
pub fn alternative_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = parse_x509_certificate(certificate) else { return Vec::new() };
    let names = parsed.subject_alternative_name().ok().flatten();
    names.iter().flat_map(|names| &names.value.general_names).filter_map(text_of).collect()
}

fn text_of(name: &GeneralName<'_>) -> Option<String> {
    Some(match name {
        GeneralName::DNSName(name) | GeneralName::RFC822Name(name) | GeneralName::URI(name) => {
            name.to_string()
        }
        GeneralName::IPAddress(bytes) => match <[u8; 4]>::try_from(*bytes) {
            Ok(short) => std::net::IpAddr::from(short).to_string(),
            Err(_) => std::net::IpAddr::from(<[u8; 16]>::try_from(*bytes).ok()?).to_string(),
        },
        _ => return None,
    })
}

fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let oid = attribute.attr_type().to_id_string();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    Some(match (keyword, text(attribute)) {
        (Some(keyword), Some(text)) => format!("{keyword}={}", escape(&text)),
        _ => format!("{}={}", keyword.unwrap_or(&oid), hex(attribute)?),
    })
}

/// Never lossy: two subjects must not become one principal.
fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::GeneralString => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        Tag::TeletexString => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, []) = value.data.as_chunks::<2>() else { return None };
            char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).map(Result::ok).collect()
        }
        _ => None,
    }
}

fn hex(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let der = attribute.attr_value().to_der_vec().ok()?;
    let digits: Vec<String> = der.iter().map(|byte| format!("{byte:02x}")).collect();
    Some(format!("#{}", digits.concat()))
}

fn escape(text: &str) -> String {
    const BLANKS: [char; 2] = [' ', '\r'];
    let inner = text.len() - text.trim_start_matches(BLANKS).len()..text.trim_end_matches(BLANKS).len();
    let mut escaped = String::new();
    for (at, character) in text.char_indices() {
        match character {
            '\0' => escaped.push_str("\\00"),
            _ if "\"#+,;<=>\\".contains(character) || !inner.contains(&at) => {
                escaped.extend(['\\', character])
            }
            _ => escaped.push(character),
        }
    }
    escaped
}
