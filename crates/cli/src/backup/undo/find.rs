//! `sempre backup find`: lists destructive transactions in the archived log.

use super::{print_notes, printable};
use crate::{
    arguments::{FindArgs, parse_time},
    backup::{location, restore},
    connect::{self, GlobalOptions},
    privileges,
    terminal::{fail::Fail, output},
};
use console::{Alignment, measure_text_width, pad_str};
use nix::unistd::Uid;
use sempre_agent::backups::local_server_spec;
use sempre_api::units::{show_bytes, show_time};
use sempre_backup_jobs::undo::{Destructive, Operation, Search};
use sempre_member::{MemberDir, clock::now_unix_ms};
use sempre_model::backup::TargetPoint;
use serde_json::{Value, json};
use std::fmt::Display;

fn failed(error: impl Display) -> Fail {
    Fail::caused("the log could not be searched", error)
}

/// Runs the command.
pub fn find(global: &GlobalOptions, how: FindArgs) -> Result<(), Fail> {
    let since_unix_ms = how.since.as_deref().map(|time| parse_time(time, "--since")).transpose()?;
    let bin_dir = how.bin_dir.map(|dir| std::path::absolute(&dir).unwrap_or(dir));
    let (config, mut notes) = (global.read_config().ok(), Vec::new());
    let place = match how.location.read(global)? {
        Some(place) => place,
        None => connect::block_on(async {
            let name = how.repository.as_deref();
            let place = location::from_cluster(global, how.repository.clone()).await?;
            // The mistake may be only seconds old.
            let now = TargetPoint::Time(now_unix_ms());
            if restore::archived_until(global, name, &now).await.is_none_or(|until| until == 0) {
                notes.push("the archive is behind the primary, so the latest transactions may be missing; see `sempre status`".to_owned());
            }
            Ok(place)
        })?,
    };
    let member = config.as_ref().filter(|_| !how.location.is_given());
    if let Some(config) = member.filter(|_| Uid::effective().is_root()) {
        privileges::become_user(&privileges::find(&config.user)?)?;
    }
    let result = connect::block_on_threads(async {
        let repository = place.open().await.map_err(failed)?;
        let configured = config.as_ref().and_then(|c| c.bin_dir(repository.identity().engine));
        let search = Search {
            database: how.database,
            table: how.table,
            since_unix_ms,
            min_rows: how.min_rows,
            bin_dir: bin_dir.or(configured.map(Into::into)),
            server: match member {
                Some(config) => local_server_spec(&MemberDir::new(config)).await.ok(),
                None => None,
            },
        };
        location::engine(&repository)?.find_destructive(&repository, &search).await.map_err(failed)
    })?;
    notes.extend(result.notes);
    if global.json {
        let found: Vec<Value> = result.found.iter().map(to_json).collect();
        output::print_json(&json!({"repository": place.name, "found": found, "notes": notes}));
        return Ok(());
    }
    if result.found.is_empty() {
        output::print(&format!(
            "no DROP, no TRUNCATE, and no DELETE or UPDATE of at least {} rows was found\n",
            how.min_rows
        ));
        print_notes(&notes);
    } else {
        output::print(&table(&result.found));
        print_notes(&notes);
        eprintln!(
            "next: `sempre restore --database DATABASE [--table TABLE] OPTION --into NEW_NAME`"
        );
    }
    Ok(())
}

fn operation_name(operation: Operation) -> &'static str {
    match operation {
        Operation::DropDatabase => "DROP DATABASE",
        Operation::DropTable => "DROP TABLE",
        Operation::Truncate => "TRUNCATE",
        Operation::Delete => "DELETE",
        Operation::Update => "UPDATE",
    }
}

/// The arguments of `sempre restore` that select a point.
fn arguments(point: &TargetPoint) -> Vec<String> {
    let (option, value) = match point {
        TargetPoint::Time(at) => ("--to-time", Some(show_time(*at))),
        other => other.option(),
    };
    [option.to_owned()].into_iter().chain(value).collect()
}

fn to_json(found: &Destructive) -> Value {
    json!({
        "time": show_time(found.unix_ms),
        "unix_ms": found.unix_ms,
        "operation": operation_name(found.operation).to_lowercase().replace(' ', "_"),
        "database": found.database,
        "table": found.table,
        "rows": found.rows,
        "bytes": found.bytes,
        "before": arguments(&found.before),
    })
}

fn table(found: &[Destructive]) -> String {
    let head =
        ["TIME", "OPERATION", "DATABASE", "TABLE", "ROWS", "LOG", "RESTORE TO JUST BEFORE IT"];
    let row = |found: &Destructive| {
        [
            show_time(found.unix_ms),
            operation_name(found.operation).to_owned(),
            printable(&found.database),
            printable(found.table.as_deref().unwrap_or("-")),
            found.rows.map_or("-".to_owned(), |rows| rows.to_string()),
            show_bytes(found.bytes),
            printable(&arguments(&found.before).join(" ")),
        ]
    };
    let rows: Vec<_> = [head.map(String::from)].into_iter().chain(found.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| measure_text_width(&row[column])).max();
    let widths: Vec<usize> = (0..head.len()).filter_map(width).collect();
    let line = |row: &[String; 7]| {
        let cells =
            row.iter().zip(&widths).map(|(cell, n)| pad_str(cell, *n, Alignment::Left, None));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}
