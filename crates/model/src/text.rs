//! Phrases that the messages of several components share.

/// The first `most` of these names, and the number of the others: `a, b and 3 more`.
pub fn abridged(names: impl IntoIterator<Item = impl ToString>, most: usize) -> String {
    let mut names = names.into_iter();
    let first = Vec::from_iter(names.by_ref().take(most).map(|name| name.to_string())).join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
