//! Which strings can be principals and user names.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};

/// The principal of callers that have not said who they are.
pub const ANONYMOUS: &str = "anonymous";
/// Kafka's spelling of [`ANONYMOUS`].
pub const KAFKA_ANONYMOUS: &str = "ANONYMOUS";
pub(super) const PRINCIPAL_BYTES_MAX: usize = 1024;
pub(crate) const USER_BYTES_MAX: usize = 255;
/// The longest user name below level 11.
const SIMPLE_USER_BYTES_MAX: usize = 128;
/// The attribute types that RFC 2253 writes by name. All others are written as object identifiers.
const KEYWORDS: [&str; 9] = ["CN", "L", "ST", "O", "OU", "C", "STREET", "DC", "UID"];

/// Whether a certificate or a JWT may have this name.
pub(super) fn is_claimable(name: &str) -> bool {
    !["", "*", ANONYMOUS, KAFKA_ANONYMOUS].contains(&name)
        && name.len() <= PRINCIPAL_BYTES_MAX
        && !name.contains(char::is_control)
}

/// Whether a common name, a SAN or a JWT's claim may stand as a principal. It must not pass for a certificate's subject.
pub(crate) fn is_short_name(name: &str) -> bool {
    is_claimable(name) && !is_distinguished_name(name)
}

/// Whether a name starts like a certificate's subject.
pub(crate) fn is_distinguished_name(name: &str) -> bool {
    name.split_once('=').is_some_and(|(key, _)| {
        KEYWORDS.contains(&key)
            || key.contains('.') && key.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
    })
}

/// The characters that are not part of a backslash escape, with their positions.
pub(super) fn unescaped(text: &str) -> impl Iterator<Item = (usize, char)> {
    let mut escapes_next = false;
    text.char_indices().filter(move |(_, letter)| {
        let is_escaped = escapes_next;
        escapes_next = !is_escaped && *letter == '\\';
        !is_escaped && !escapes_next
    })
}

/// A warning if a principal is a subject as keytool or OpenSSL print it by default. As in Kafka, that matches no certificate.
pub fn spelling_warning(principal: &str) -> Option<String> {
    let name = principal.trim_start_matches("User:");
    let mut starts = unescaped(name).filter(|(_, letter)| *letter == ',').map(|(at, _)| at + 1).chain([0]);
    let is_exact = starts.all(|at| is_distinguished_name(&name[at..]));
    let is_subject = name
        .to_ascii_uppercase()
        .replace(' ', "")
        .split([',', '/'])
        .any(|part| is_distinguished_name(part) || part.starts_with("EMAILADDRESS="));
    (is_subject && !is_exact).then(|| {
        format!(
            "{name:?} matches no certificate's subject: write it as in RFC 2253, such as CN=shop,O=Example Inc, \
             with object identifiers for all types but {}. To get the exact spelling, copy `subject` from \
             the node's log after a request with that certificate is denied",
            KEYWORDS.join(", ")
        )
    })
}

/// Whether a user can have this name: an ACL must be able to name that user and nobody else.
pub(crate) fn is_user_name(name: &str) -> bool {
    (1..=USER_BYTES_MAX).contains(&name.len())
        && name != ANONYMOUS
        && name.trim() == name
        && !name.contains(char::is_control)
        && !name.starts_with("User:")
        && !name.ends_with('*')
}

/// Whether this is a user name that nodes below level 11 reject.
pub(crate) fn is_extended_user_name(name: &str) -> bool {
    let is_simple = name.len() <= SIMPLE_USER_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    !is_simple && is_user_name(name)
}

/// A user's name as it stands in tokens and S3 access keys, which must fit into HTTP headers and shell variables.
pub fn encode_user(name: &str) -> String {
    if is_extended_user_name(name) {
        format!("{}~", BASE64_URL_SAFE_NO_PAD.encode(name))
    } else {
        name.to_string()
    }
}

/// The reverse of [`encode_user`]. Any other text is taken as the name itself.
pub fn decode_user(text: &str) -> String {
    let bytes = text.strip_suffix('~').and_then(|encoded| BASE64_URL_SAFE_NO_PAD.decode(encoded).ok());
    let name = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    name.filter(|name| is_extended_user_name(name)).unwrap_or_else(|| text.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_misspelt_subjects_get_a_warning() {
        for name in
            ["shop", "Doe, J.", "YQ==", r"User:CN=Doe\, J.,O=A B", "1.2.840.113549.1.9.1=#160161,CN=a"]
        {
            assert_eq!(spelling_warning(name), None);
        }
        for name in ["CN=a, O=b", "cn=a", "CN = a", "/O=b/CN=a", "EMAILADDRESS=a@b,CN=a", "emailAddress=a@b"]
        {
            assert!(spelling_warning(name).is_some(), "{name}");
        }
    }

    #[test]
    fn fuzz_user_names() {
        lsfs_proof::fuzz_target(&["shop", "a@b.test", "YUBi~", r"CN=ü\, b/c"], |input| {
            let name: &str = &String::from_utf8_lossy(input);
            let _any_outcome = (decode_user(name), spelling_warning(name));
            if is_user_name(name) {
                let encoded = encode_user(name);
                assert!(encoded.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-~".contains(&byte)));
                assert_eq!(decode_user(&encoded), name);
            }
        });
    }
}
