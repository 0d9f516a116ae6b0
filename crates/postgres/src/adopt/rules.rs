//! Reads `pg_hba.conf` and `pg_ident.conf` into lines that refer to no other file.

use crate::{
    Error, Result,
    parameters::{DEPTH_MAX, included_files, read_text},
};
use std::path::Path;

/// The rules of a file, one per line and without comments. Include directives and `@file`
/// references are replaced by the contents of their files.
pub(crate) fn read(file: &Path) -> Result<Vec<String>> {
    Ok(expand(file, 0)?.iter().map(|fields| join(fields)).collect())
}

/// Like [`read`] for a text, without resolving references.
pub(crate) fn parse(text: &str) -> Vec<String> {
    split(text).iter().map(|fields| join(fields)).collect()
}

/// The fields of a line. Each field is a list of tokens, which keep their quotes.
type Fields = Vec<Vec<String>>;

fn join(fields: &[Vec<String>]) -> String {
    fields.iter().map(|tokens| tokens.join(",")).collect::<Vec<_>>().join(" ")
}

fn expand(file: &Path, depth: usize) -> Result<Vec<Fields>> {
    if depth > DEPTH_MAX {
        let why = format!("includes are nested more than {DEPTH_MAX} deep");
        return Err(Error::format(file.display(), why));
    }
    let mut rules = Vec::new();
    for mut fields in split(&read_text(file)?) {
        if let [directive, target] = fields.as_slice()
            && let Some(files) = included_files(file, &directive[0], &target[0].replace('"', ""))?
        {
            for included in files {
                rules.extend(expand(&included, depth + 1)?);
            }
            continue;
        }
        for field in &mut fields {
            for token in std::mem::take(field) {
                let Some(name) = token.strip_prefix('@').filter(|name| !name.is_empty()) else {
                    field.push(token);
                    continue;
                };
                let list = file.with_file_name("").join(name.replace('"', ""));
                field.extend(expand(&list, depth + 1)?.into_iter().flatten().flatten());
            }
        }
        rules.push(fields);
    }
    Ok(rules)
}

fn split(text: &str) -> Vec<Fields> {
    let text = text.replace("\r\n", "\n").replace("\\\n", "");
    text.lines().map(split_line).filter(|fields| !fields.is_empty()).collect()
}

fn split_line(line: &str) -> Fields {
    let mut fields = Fields::new();
    let mut token = String::new();
    let (mut quoted, mut in_list) = (false, false);
    for c in line.chars().map(Some).chain([None]) {
        quoted ^= c == Some('"');
        if let Some(c) = c.filter(|c| quoted || !" \t\r,#".contains(*c)) {
            token.push(c);
            continue;
        }
        if !token.is_empty() {
            let token = std::mem::take(&mut token);
            match fields.last_mut().filter(|_| in_list) {
                Some(field) => field.push(token),
                None => fields.push(vec![token]),
            }
            in_list = c == Some(',');
        }
        if c == Some('#') {
            break;
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn rules_are_independent_of_other_files() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("hba", "# c\r\nhost \"a #b\", c\t@admins,\"@x\" \\\r\n all md5 # \"\ninclude more\n"),
            ("admins", "ann bob # c\n+ops\n"),
            ("more", "local all all peer"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        assert_eq!(
            read(&dir.path().join("hba")).unwrap(),
            ["host \"a #b\",c ann,bob,+ops,\"@x\" all md5", "local all all peer"]
        );
    }
}
