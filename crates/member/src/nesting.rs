//! The limit on the nesting of a TOML file.

use toml_parser::{Source, lexer::TokenKind};

const DEPTH_MAX: usize = 32;

/// Refuses a text whose parser could overflow the stack. The parser limits brackets and dotted keys
/// separately, but their depths multiply.
pub fn check_nesting(text: &str) -> Result<(), String> {
    let (mut open, mut depth) = (Vec::new(), 0);
    for token in Source::new(text).lex() {
        match token.kind() {
            TokenKind::Dot => depth += 1,
            TokenKind::LeftCurlyBracket | TokenKind::LeftSquareBracket => {
                depth += 1;
                open.push(depth);
            }
            TokenKind::RightCurlyBracket | TokenKind::RightSquareBracket => drop(open.pop()),
            TokenKind::Comma => depth = open.last().copied().unwrap_or(0),
            TokenKind::Newline if open.is_empty() => depth = 0,
            _ => {}
        }
        if depth > DEPTH_MAX {
            return Err(format!(
                "keys and values are nested more than {DEPTH_MAX} levels deep, or a bracket is not closed"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dotted_keys_and_brackets_count_together() {
        assert!(
            check_nesting(&format!("{}1{}", "a.a.a.a.a.a=\n{".repeat(8), "}".repeat(8))).is_err()
        );
        assert!(
            check_nesting(
                &format!("[[a.b]]\nc = [{}] # [[\n", "{d.e = 1.5, f = '[.'},".repeat(99))
                    .repeat(99)
            )
            .is_ok()
        );
    }
}
