//! Machines without a database, repository servers, copies and their stores.

mod container;
mod copies;
mod databases;
mod gcs_mock;
mod machine;
mod overwrite;
mod replacement;
mod server;
mod smoke;
mod stores;

use crate::common::{
    cluster::{Cluster, Spec, data},
    told,
};
use sempre_test_support::process::{Signal, signal};
use serde_json::Value;
use std::{
    path::PathBuf,
    process::{Command, Stdio},
};

/// `refused TEXT ARGUMENTS` expects a command to fail with that text. `fill` replaces a file and a part
/// of the image. `same OPTIONS` restores both, and compares them.
const FUNCTIONS: &str = r#"
sempre() { "$SEMPRE" --config "$CONFIG" "$@"; }
refused() {
    local out
    if out=$(sempre "${@:2}" 2>&1); then return 1; fi
    [[ $(tr -s ' \n' ' ' <<<"$out") = *"$1"* ]]
}
fill() {
    head -c "$1" /dev/urandom | base64 >src/data
    dd if=src/data of=disk.img conv=notrunc status=none
}
same() {
    rm -rf back back.img
    sempre restore --files set --target back "$@"
    sempre restore --images disk --target back.img "$@"
    diff -r --no-dereference src "back$PWD/src"
    cmp disk.img back.img
}
flip() { printf damage | dd of="$1" bs=1 seek=100 conv=notrunc status=none; }
"#;

/// A member, and a working directory that its user can write to.
struct Machine {
    cluster: Cluster,
    dir: PathBuf,
}

impl Machine {
    fn of(cluster: Cluster) -> Self {
        let machine = Self { dir: cluster.shared_dir("work"), cluster };
        machine.sh("mkdir src; mkdir -m 777 a b; truncate -s 8M disk.img; fill 100K");
        machine
    }

    /// Starts a member without a database. In the `tables` of its config file, `@` is the working directory.
    fn start(tables: &str) -> Self {
        if !tables.is_empty() {
            sempre_test_support::file_system::isolate_device_journals().unwrap();
        }
        let mut machine = Self::of(Cluster::configure(vec![data("m1")]));
        let more = tables.replace('@', machine.dir.to_str().unwrap());
        machine.cluster.members[0].spec = Spec { more, ..data("m1") };
        machine.cluster.rewrite_config("m1");
        // The default user would have to be created on this host.
        machine.sh(r#"[ "$UID" != 0 ] || sed -i '1i user = "nobody"' "$CONFIG"; sempre init --engine none"#);
        machine.run();
        machine
    }

    /// Starts such a member with the repository `main`, a file set and an image.
    fn protected(tables: &str) -> Self {
        let machine = Self::start(tables);
        machine.protect("--dir $PWD/a");
        machine
    }

    fn protect(&self, store: &str) {
        self.sh(&format!(
            "sempre backup init main {store}
            sempre backup files add set --path $PWD/src
            sempre backup images add disk --path $PWD/disk.img"
        ));
    }

    fn run(&mut self) {
        self.cluster.run("m1");
        self.until("the member works", |it| it["raft"]["quorum"] == true);
    }

    fn until(&self, what: &str, is_met: impl Fn(&Value) -> bool) -> Value {
        self.cluster.until(what, |it| it.status().filter(&is_met))
    }

    fn command(&self, script: &str) -> Command {
        let mut bash = Command::new("bash");
        bash.args(["-exc", &format!("{FUNCTIONS}{script}")])
            .current_dir(&self.dir)
            .stdin(Stdio::null());
        bash.env("SEMPRE", crate::common::binary()).env("CONFIG", &self.cluster.members[0].config);
        bash
    }

    /// Runs a script, each command of which must succeed.
    #[track_caller]
    fn sh(&self, script: &str) -> String {
        let (code, out, err) = told(self.command(script).output().unwrap());
        assert_eq!(code, 0, "{out}{err}");
        out.trim().into()
    }

    #[track_caller]
    fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.sh(&format!("sempre --json {arguments}"))).unwrap()
    }

    /// The agent's worker processes.
    fn workers(&self) -> Vec<i32> {
        let listed =
            self.sh(&format!("pgrep -P {} -f ' worker' || true", self.cluster.agent("m1")));
        listed.lines().map(|pid| pid.parse().unwrap()).collect()
    }

    /// Suspends the agent's workers, of which there must be one.
    fn suspend_workers(&self) {
        let stopped =
            self.workers().into_iter().filter(|pid| signal(*pid, Signal::SIGSTOP).is_ok());
        assert!(stopped.count() > 0, "no worker runs");
    }
}

/// Adds the copy `off` in the directory `b`, and saves its key.
const ADD_COPY: &str = "sempre backup init off --copy-of main --dir $PWD/b
    sempre --json backup key --repository off >off.key";
const COPY: &str = "sempre backup copy --from main --to off";
