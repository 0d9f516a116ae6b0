//! The commands that undo one mistake while the database runs: `sempre backup find` and
//! `sempre restore --database`.

mod dump_file;
mod extract;
mod find;
pub mod scratch;

pub use extract::extract;
pub use find::find;

/// Escapes the characters that a terminal would interpret or hide. Any user of the database can
/// choose the name of a table.
fn printable(text: &str) -> String {
    let is_hidden = |c: char| {
        c.is_control()
            || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    text.chars()
        .map(|c| if is_hidden(c) { c.escape_default().to_string() } else { c.into() })
        .collect()
}

fn print_notes(notes: &[String]) {
    notes.iter().for_each(|note| eprintln!("note: {}", printable(note)));
}

#[cfg(test)]
mod tests {
    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(super::printable("ä \"b\"\n\x1b[2J\u{202e}"), "ä \"b\"\\n\\u{1b}[2J\\u{202e}");
    }
}
