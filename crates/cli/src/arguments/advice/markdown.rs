//! Extracts the code of a manual page.

use super::Code;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// Inline code that follows one of these words in its sentence is advice.
const IMPERATIVES: [&str; 3] = ["run", "use", "repeat"];

/// Each line of a code block, and each span of inline code.
pub fn code(page: &str) -> Vec<Code> {
    let mut found = Vec::new();
    // The text of the current paragraph, table cell or code block.
    let mut text = String::new();
    for event in Parser::new_ext(page, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::Link { .. } | Tag::Strong | Tag::Emphasis) => {}
            Event::Start(_) => text.clear(),
            Event::Text(part) => text += &part,
            Event::SoftBreak => text.push(' '),
            Event::Code(code) => {
                let sentence = text.rsplit(['.', ';']).next().unwrap().to_lowercase();
                let must_be_complete = sentence.split(' ').any(|word| IMPERATIVES.contains(&word));
                found.push(Code { text: code.to_string(), must_be_complete });
            }
            // The parser itself writes the synopses of the command reference.
            Event::End(TagEnd::CodeBlock) if !text.contains("[OPTIONS]") => {
                let whole = |line: &str| Code { text: line.trim().into(), must_be_complete: true };
                found.extend(text.replace("\\\n", "").lines().map(whole));
            }
            _ => {}
        }
    }
    found
}
