//! Finds error codes in texts.

use crate::codes::Code;

/// Splits `why (SEMPRE-0042)`, which is how every release sends a refusal to another member.
pub fn split_refusal(text: &str) -> Option<(&str, Code)> {
    let (why, code) = text.strip_suffix(')')?.rsplit_once(" (")?;
    Some((why, Code::parse(code)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codes::FOREIGN_DATA;

    #[test]
    fn only_known_codes_are_found() {
        let text = "no SEMPRE-9999 (yet) but (SEMPRE-0051)";
        assert_eq!(split_refusal(text), Some(("no SEMPRE-9999 (yet) but", FOREIGN_DATA)));
        assert_eq!(split_refusal("it failed (twice)"), None);
    }
}
