//! A context is a namespace of subjects and ids. The subject `:.prod:orders` is in the context `:.prod:`.

use crate::source::Source;

/// It has only settings, which hold for all contexts.
pub const GLOBAL_CONTEXT: &str = ":.__GLOBAL:";
const DEFAULT_CONTEXT: &str = ":.:";

/// The prefix that names the context of a subject. It is empty for the default context.
pub fn context_of(subject: &str) -> &str {
    let end = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
    end.map_or("", |end| &subject[..end + 3])
}

/// The full name of a subject that is named from within the context of `parent`.
pub fn qualify(parent: &str, subject: &str) -> String {
    match (subject.strip_prefix(DEFAULT_CONTEXT), context_of(subject)) {
        (Some(in_default), _) => in_default.to_string(),
        // A context may lack its last colon.
        (None, "") if subject.starts_with(":.") => qualify(parent, &format!("{subject}:")),
        (None, "") => format!("{}{subject}", context_of(parent)),
        (None, _) => subject.to_string(),
    }
}

impl Source {
    /// With the full subjects of its references, for a schema in the context of `parent`.
    pub fn qualified(mut self, parent: &str) -> Source {
        self.references
            .iter_mut()
            .for_each(|reference| reference.subject = qualify(parent, &reference.subject));
        self
    }
}
