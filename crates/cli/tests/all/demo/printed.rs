//! Runs the commands that a demo suggests, in a shell without the demo's environment.

use crate::common::{demo::Demo, has_no_warnings, run, told, until};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    env, fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
};
use tempfile::TempDir;

/// Runs every command, and checks its effect. Each fault follows a change of primary.
pub fn commands_work(demo: &Demo) {
    let mut shell = Shell::new(demo);
    let has_sites = demo.ready["sites"].is_array();
    let mut primary = settled(demo, "the demo is healthy", |_| true);
    if has_sites {
        shell.run("Move to the other site", "");
        primary = settled(demo, "west has the primary", |now| now["cluster"] == "west");
        assert!(shell.run("Show the sites", "").contains("west"));
    }
    shell.run("Switch over", "");
    primary = settled(demo, "the primary has changed", |now| now["primary"] != primary["primary"]);
    let history = shell.run("List the changes of primary", "");
    assert!(history.contains(&format!("→ {}", primary["primary"].as_str().unwrap())), "{history}");

    for title in ["Crash the primary's database", "Hang the primary's database"] {
        let pid = database_pid(&primary).unwrap();
        shell.run(title, "");
        until("the database has exited", || has_exited(pid).then_some(()));
        primary = settled(demo, title, |now| database_pid(now).is_some_and(|now| now != pid));
    }
    let agent = primary["agent"]["pid"].as_u64().unwrap();
    shell.run("Crash the primary's agent; clients stay connected", "");
    until("the agent has exited", || has_exited(agent).then_some(()));
    settled(demo, "the agent is back", |_| true);

    let (write, read) = match demo.text("read_write").split_once(':').unwrap().0 {
        "mongodb" => (
            "--quiet --eval 'db.pasted.insertOne({i: 4242})'",
            "--quiet --eval 'db.pasted.findOne()'",
        ),
        _ => (
            "<<< 'create table pasted (i int primary key); insert into pasted values (4242);'",
            "<<< 'select i from pasted;'",
        ),
    };
    shell.run("Connect to the current primary", write);
    until("a standby has the row", || {
        let (_, out, _) = told(shell.paste("Connect to a standby", read).output().unwrap());
        out.contains("4242").then_some(())
    });

    for name in if has_sites { &["east", "west"][..] } else { &["the cluster"] } {
        let token =
            shell.run(&format!("Show the token for actions in the web console of {name}"), "");
        assert!(!token.trim().is_empty());
        let mut watch =
            shell.paste(&format!("Watch {name}"), "").stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(watch.stdout.take().unwrap()).lines();
        assert!(lines.take(50).any(|line| line.unwrap().contains("streaming")));
        // It exits because its output is closed.
        assert!(watch.wait().unwrap().success());
    }
    assert_eq!(shell.pasted.len(), shell.commands.len(), "only these ran: {:?}", shell.pasted);
}

struct Shell<'a> {
    commands: &'a [Value],
    pasted: BTreeSet<String>,
    home: TempDir,
}

impl<'a> Shell<'a> {
    fn new(demo: &'a Demo) -> Self {
        let home = tempfile::tempdir().unwrap();
        // mongosh reports its use and looks for updates, unless its settings forbid that.
        let settings = home.path().join(".mongodb/mongosh");
        fs::create_dir_all(&settings).unwrap();
        fs::write(settings.join("config"), r#"{"enableTelemetry": false, "updateURL": ""}"#)
            .unwrap();
        Self { commands: demo.ready["commands"].as_array().unwrap(), pasted: BTreeSet::new(), home }
    }

    /// The command with this title, followed by `more`.
    fn paste(&mut self, title: &str, more: &str) -> Command {
        let found = self.commands.iter().find(|found| found["title"] == title).expect(title);
        self.pasted.insert(title.to_owned());
        let mut shell = Command::new("bash");
        shell.arg("-c").arg(format!("{} {more}", found["command"].as_str().unwrap()));
        shell.env_clear().env("PATH", env::var_os("PATH").unwrap()).env("HOME", self.home.path());
        shell.current_dir(&self.home).stdin(Stdio::null());
        shell
    }

    fn run(&mut self, title: &str, more: &str) -> String {
        let (code, out, err) = told(self.paste(title, more).output().unwrap());
        assert_eq!(code, 0, "{title}: {out}{err}");
        out
    }
}

/// Waits until the primary reports a healthy cluster that is `expected`. Returns its status.
fn settled(demo: &Demo, what: &str, expected: impl Fn(&Value) -> bool) -> Value {
    let is_settled = |status: &Value| {
        let mut members = status["members"].as_array().unwrap().iter();
        status["writable"] == true
            && status["answered_by"] == status["primary"]
            && members.all(|m| m["name"] == status["primary"] || m["state"] == "streaming")
            && has_no_warnings(status)
    };
    until(what, || {
        let files = (1..).map(|number| demo.home().join(format!("m{number}.toml")));
        files.take_while(|file| file.exists()).find_map(|file| {
            let (code, out, _) = run(&["--config", file.to_str()?, "--json", "status"]);
            let status = (code == 0).then(|| serde_json::from_str(&out).unwrap());
            status.filter(is_settled).filter(&expected)
        })
    })
}

fn database_pid(status: &Value) -> Option<u64> {
    let primary = status["members"].as_array()?.iter().find(|m| m["name"] == status["primary"])?;
    primary["database"]["pid"].as_u64()
}

fn has_exited(pid: u64) -> bool {
    !Path::new(&format!("/proc/{pid}")).exists()
}
