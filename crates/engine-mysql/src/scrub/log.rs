//! InnoDB's messages about pages that it cannot read.

use sempre_engine::scrub::files::number_after;

/// Parts of the messages that report damage.
const DAMAGE: [&str; 7] = [
    "Database page corruption",
    "Failed to read page",
    "Unable to read page",
    "failed to read page",
    "looks corrupted",
    "is corrupted",
    "Checksum mismatch in",
];

/// The place that a message names.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hint {
    /// A page of a file.
    File(String, u64),
    /// A page of the tablespace with this ID.
    Tablespace(u32, u64),
    Unknown,
}

/// The place of the damage that a line of the error log reports.
pub fn hint(line: &str) -> Option<Hint> {
    let is_damage = line.contains("[ERROR]")
        && line.contains("InnoDB")
        && DAMAGE.iter().any(|words| line.contains(words));
    // Crash recovery is about to restore such a page.
    if !is_damage || line.contains("Trying to recover") {
        return None;
    }
    let by_id = || {
        let id = number_after(line, "[page id: space=")?.try_into().ok()?;
        Some(Hint::Tablespace(id, number_after(line, "page number=")?))
    };
    let by_file = || {
        let (file, _) = line.split_once(" from file '")?.1.rsplit_once("':")?;
        Some(Hint::File(file.into(), number_after(line, "read page ")?))
    };
    // A server with a damaged page 0 may not start, so that no scrub could find it.
    let by_header = || {
        let rest = line.split_once("Checksum mismatch in ")?.1;
        let file = match rest.strip_prefix("datafile: ") {
            Some(rest) => rest.split_once(", Space ID")?.0,
            None => rest.strip_prefix("the first page of file ")?,
        };
        Some(Hint::File(file.trim_end().into(), 0))
    };
    Some(by_id().or_else(by_file).or_else(by_header).unwrap_or(Hint::Unknown))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_about_a_page_gives_its_place() {
        for (line, expected) in [
            (
                "4 [ERROR] InnoDB: Failed to read page 5 from file './d/t.ibd': Page read from tablespace is corrupted.",
                Some(Hint::File("./d/t.ibd".into(), 5)),
            ),
            (
                "9 [ERROR] [MY-011906] [InnoDB] Database page corruption on disk or a failed file \
                 read of page [page id: space=4, page number=6]. You may have to recover from a \
                 backup.",
                Some(Hint::Tablespace(4, 6)),
            ),
            (
                "1 [ERROR] [MY-012224] [InnoDB] Checksum mismatch in datafile: ./d/t.ibd, Space ID:4, Flags: 16417.",
                Some(Hint::File("./d/t.ibd".into(), 0)),
            ),
            ("4 [ERROR] InnoDB: File './d/t.ibd' is corrupted", Some(Hint::Unknown)),
            ("4 [ERROR] mariadbd: Table './d/m' is marked as crashed and should be repaired", None),
            ("0 [Note] InnoDB: Starting crash recovery from checkpoint LSN=46000", None),
        ] {
            assert_eq!(hint(line), expected, "{line}");
        }
    }
}
