//! docs/getting-started.md.

use super::{
    ROOT,
    page::Page,
    shell::{binary_dir, terminal},
};
use crate::common::{
    base_port,
    cluster::{query, signal},
    demo::Demo,
    psql, sempre_at, until,
};
use nix::{sys::signal::Signal, unistd::Pid};
use std::{
    io::{BufRead, BufReader, Write},
    process::Stdio,
};

#[test]
fn getting_started_runs() {
    let mut page = Page::open("getting-started.md");
    // The script is what `make demo` runs after the build.
    let script = format!("'{ROOT}/scripts/demo.sh' '{}'", crate::common::binary());
    page.substitute("make demo", script);
    page.substitute("$PWD/target/debug", binary_dir().display());
    one_site(&mut page);
    two_sites(&mut page);
}

fn start(page: &mut Page, options: &str) -> Demo {
    let [command] = page.lines("make demo");
    let command = format!("exec {command} {options} --json --base-port {}", base_port());
    let mut shell = sempre_at("bash".as_ref());
    let child = shell.args(["-c", &command]).stdout(Stdio::piped()).spawn().unwrap();
    let mut demo = Demo { child, ready: Default::default(), folder: tempfile::tempdir().unwrap() };
    let line = BufReader::new(demo.child.stdout.take().unwrap()).lines().next();
    demo.ready = serde_json::from_str(&line.expect("the demo has started").unwrap()).unwrap();
    demo
}

fn one_site(page: &mut Page) {
    let mut demo = start(page, "");
    page.substitute("FILE", demo.text("config"));
    let sh = |commands: &str| terminal(demo.text("config").as_ref(), commands);
    let status = format!("unset SEMPRE_CONFIG\n{}", page.block("export"));
    let until_healthy = || until("there is no warning", || sh(&status).find("no warnings"));
    until_healthy();

    // One session lives through the switchover.
    let mut command = psql();
    command.arg(demo.text("read_write")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut session = command.spawn().unwrap();
    let mut results = BufReader::new(session.stdout.take().unwrap()).lines();
    let mut sql = |statements: String| {
        session.stdin.as_mut().unwrap().write_all(statements.as_bytes()).unwrap();
        results.next().expect("the session is open").unwrap()
    };
    let old_port = sql(page.block("CREATE TABLE"));
    sh(&page.block("sempre switchover"));
    let row = sql(page.block("INSERT"));
    assert_ne!(row.strip_suffix("|32MB").expect(&row), old_port);
    assert!(session.wait().unwrap().success());
    until_healthy();

    // The row survives the first failure that the demo suggests.
    let commands = demo.ready["commands"].as_array().unwrap();
    let mut commands = commands.iter().map(|entry| entry["command"].as_str().unwrap());
    sh(commands.find(|command| command.contains("kill -9")).unwrap());
    let [history, events] = page.lines("sempre history");
    until("the history has the failover", || sh(&history).find("database crashed"));
    assert!(sh(&events).contains("promot"));
    until_healthy();
    assert_eq!(query(demo.text("read_write"), "table notes").unwrap(), "after the switchover");

    signal(Pid::from_raw(demo.child.id().try_into().unwrap()), Signal::SIGINT);
    demo.child.wait().unwrap();
    assert!(!demo.home().exists());
}

fn two_sites(page: &mut Page) {
    let options = page.inline("--sites 2") + " --members 1";
    let demo = start(page, &options);
    let sql = |statement| query(demo.text("read_write"), statement).unwrap();
    sql("create table notes as select 1 as id");
    for (site, id) in [(1, 2), (0, 3)] {
        terminal(demo.text("config").as_ref(), &page.block("site switchover"));
        let port = &demo.ready["sites"][site]["members"][0]["database_port"];
        let row = sql("update notes set id = id + 1 returning id, current_setting('port')");
        assert_eq!(row, format!("{id}|{port}"));
    }
}
