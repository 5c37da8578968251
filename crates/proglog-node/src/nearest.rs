//! Finds what somebody meant who misspelled a name.

/// The known name with the fewest letters that differ, if there are few.
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let distances = known
        .into_iter()
        .filter(|_| name.len() <= 100)
        .map(|known| (strsim::levenshtein(name, known), known));
    distances.min().filter(|(distance, _)| *distance <= 3).map(|(_, name)| name)
}
