//! The documentation in the binary: error pages, conditions, shell completions and man pages.

use crate::{
    arguments::Arguments,
    connect::GlobalOptions,
    terminal::{fail::Fail, output},
};
use clap::CommandFactory;
use clap_complete::Shell;
use sempre_api::{Code, codes, conditions::describe};
use sempre_model::Condition;
use serde_json::json;
use std::{fs, path::Path};

/// Each error code with its page of `docs/errors/`.
const PAGES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/error_pages.rs"));

/// `sempre explain`.
pub fn explain(global: &GlobalOptions, code: Option<&str>) -> Result<(), Fail> {
    let Some(typed) = code else {
        let (all, conditions) = (codes::TABLE.iter(), Condition::ALL.iter());
        if global.json {
            let all: Vec<_> = all.map(|e| json!({"code": e.code, "title": e.title})).collect();
            let conditions: Vec<_> = conditions.map(|it| condition_json(*it)).collect();
            output::print_json(&json!({"codes": all, "conditions": conditions}));
        } else {
            let codes = all.map(|e| format!("{}  {}\n", e.code, e.title));
            let conditions =
                conditions.map(|it| format!("{:<11}  {}\n", it.severity().as_str(), it.id()));
            output::print(&codes.chain(conditions).collect::<String>());
        }
        return Ok(());
    };
    if let Some(condition) = Condition::parse(&typed.trim().to_ascii_lowercase()) {
        global.print(
            &condition_json(condition),
            &format!("{}\n\n{}", condition.id(), describe(condition)),
        );
        return Ok(());
    }
    let code = parse(typed).ok_or_else(|| {
        Fail::usage(
            format!("`{typed}` cannot be explained"),
            "this version of sempre has no such error code or condition",
            "Run `sempre explain` to list the codes and conditions.",
        )
    })?;
    let (entry, text) = (code.entry(), page(code));
    global.print(
        &json!({"code": code, "title": entry.title, "next": entry.next, "text": text}),
        &text,
    );
    Ok(())
}

fn condition_json(condition: Condition) -> serde_json::Value {
    json!({"id": condition.id(), "severity": condition.severity(), "text": describe(condition)})
}

/// Accepts `SEMPRE-0026`, `sempre-26` and `26`.
fn parse(text: &str) -> Option<Code> {
    let text = text.trim().to_ascii_uppercase();
    Code::parse(&format!("SEMPRE-{:0>4}", text.strip_prefix("SEMPRE-").unwrap_or(&text)))
}

/// The page of a code, without heading marks and without the closing link to the index.
fn page(code: Code) -> String {
    let name = code.to_string();
    let page = PAGES.iter().find(|(code, _)| *code == name).map_or("", |(_, page)| page);
    let body = page.rsplit_once("\nName: ").map_or(page, |(body, _)| body);
    body.lines()
        .flat_map(|l| [l.strip_prefix("## ").or(l.strip_prefix("# ")).unwrap_or(l), "\n"])
        .collect()
}

/// `sempre completions`.
pub fn completions(shell: Shell) {
    // The generator panics if it cannot write, as to a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "sempre", &mut script);
    output::print(&String::from_utf8_lossy(&script));
}

/// `sempre man-pages`.
pub fn man_pages(dir: &Path) -> Result<(), Fail> {
    let written =
        fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Arguments::command(), dir));
    written.map_err(|error| {
        let what = format!("cannot write the man pages to {}", dir.display());
        Fail::new(what, error.to_string(), "Name a directory that this user may write.")
    })
}
