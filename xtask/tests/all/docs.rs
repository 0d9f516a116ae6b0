//! Checks the manual: links, anchors, page paths in the source, and reachability.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Component, Path, PathBuf},
};

/// Directories of build output and scratch files. Hidden directories are skipped too.
const SKIPPED: &[&str] = &["target", "tmp", "node_modules", "corpus", "artifacts"];

fn root() -> PathBuf {
    normalize(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
}

/// Resolves `.` and `..` without the file system, so that the path need not exist.
fn normalize(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            result.pop();
        } else {
            result.push(component);
        }
    }
    result
}

/// The files below `directory` that have one of the extensions, with their text.
fn files(directory: &Path, extensions: &[&str]) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if entry.file_type().unwrap().is_dir() {
            if !name.starts_with('.') && !SKIPPED.contains(&name.as_str()) {
                found.extend(files(&path, extensions));
            }
        } else if extensions.iter().any(|wanted| path.extension().is_some_and(|e| e == *wanted)) {
            let text = fs::read_to_string(&path).unwrap();
            found.insert(path, text);
        }
    }
    found
}

/// The lines outside fenced code blocks.
fn prose(markdown: &str) -> impl Iterator<Item = &str> {
    let mut fenced = false;
    markdown.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        !fenced && !is_fence
    })
}

/// The destinations of relative inline links, outside code spans and fenced code blocks.
fn links(markdown: &str) -> Vec<String> {
    let text = prose(markdown).collect::<Vec<_>>().join("\n");
    // A code span cannot cross a paragraph, so a stray backtick hides no later links.
    text.split("\n\n")
        .flat_map(|paragraph| paragraph.split('`').step_by(2))
        .flat_map(|text| text.split("](").skip(1))
        .filter_map(|rest| rest.split([')', ' ']).next())
        .filter(|link| !link.contains(':'))
        .map(str::to_owned)
        .collect()
}

/// The anchors that GitHub generates for the headings. A repeated one gets `-1`, `-2` and so on.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose(markdown).filter(|line| line.starts_with('#')) {
        let Some(heading) = line.trim_start_matches('#').strip_prefix(' ') else { continue };
        let mut base = heading.trim().to_lowercase().replace(' ', "-");
        base.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let (mut anchor, mut repeats) = (base.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
    }
    anchors
}

/// The file and the anchor to which a link on `page` leads. A directory stands for its README.
fn resolve<'a>(page: &Path, link: &'a str) -> (PathBuf, &'a str) {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let file = match path {
        "" => page.to_owned(),
        path => normalize(&page.parent().unwrap().join(path)),
    };
    let readme = file.join("README.md");
    (if readme.exists() { readme } else { file }, anchor)
}

/// The Markdown paths below `docs/` that a source file names. Patterns and templates are ignored.
fn named_pages(source: &str) -> impl Iterator<Item = &str> {
    source
        .split(|c: char| !c.is_ascii_alphanumeric() && !"/._-".contains(c))
        .map(|word| word.trim_start_matches(['.', '/']).trim_end_matches('.'))
        .filter(|word| word.starts_with("docs/"))
        .filter(|word| Path::new(word).extension().is_some_and(|extension| extension == "md"))
}

fn assert_none(problems: &[String]) {
    let prefix = format!("{}/", root().display());
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n").replace(&prefix, ""));
}

#[test]
fn relative_links_and_anchors_resolve() {
    let pages = files(&root(), &["md"]);
    let mut problems = Vec::new();
    for (page, text) in &pages {
        for link in links(text) {
            let (file, anchor) = resolve(page, &link);
            if !file.exists() {
                problems.push(format!("{}: no such file: {link}", page.display()));
            } else if !anchor.is_empty()
                && pages.get(&file).is_some_and(|text| !anchors(text).contains(anchor))
            {
                problems.push(format!("{}: no such heading: {link}", page.display()));
            }
        }
    }
    assert_none(&problems);
}

#[test]
fn pages_named_in_source_exist() {
    let mut problems = Vec::new();
    for (file, text) in files(&root(), &["rs", "sh"]) {
        for page in named_pages(&text).filter(|page| !root().join(page).exists()) {
            problems.push(format!("{}: no such page: {page}", file.display()));
        }
    }
    assert_none(&problems);
}

#[test]
fn every_page_is_reachable_from_the_contents() {
    let mut unreached = files(&root().join("docs"), &["md"]);
    let mut queue = vec![root().join("docs/README.md")];
    while let Some(page) = queue.pop() {
        if let Some(text) = unreached.remove(&page) {
            queue.extend(links(&text).iter().map(|link| resolve(&page, link).0));
        }
    }
    let problems: Vec<_> =
        unreached.keys().map(|page| format!("{}: not reachable", page.display())).collect();
    assert_none(&problems);
}

#[test]
fn links_skip_code_and_urls() {
    let text = "[a](a.md#x) `[b](b.md)` [`c`](c.md) [d](https://d.example)\n```\n[e](e.md)\n```\n";
    assert_eq!(links(text), ["a.md#x", "c.md"]);
}

#[test]
fn anchors_drop_punctuation_and_number_repeats() {
    let text = "# Read/write split\n## `pg_hba.conf`\n## Limits\n## Limits\n```\n# comment\n```\n";
    let expected = ["limits", "limits-1", "pg_hbaconf", "readwrite-split"];
    assert_eq!(Vec::from_iter(anchors(text)), expected);
}

#[test]
fn named_pages_skip_templates_and_urls() {
    let source =
        "See docs/README.md. `../../docs/benchmarks.md` docs/errors/{code}.md a.org/docs/x.md";
    assert_eq!(Vec::from_iter(named_pages(source)), ["docs/README.md", "docs/benchmarks.md"]);
}
