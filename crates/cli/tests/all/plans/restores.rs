//! Restores after the loss of all members, and the port of a copy.

use crate::{
    common,
    common::cluster::{Cluster, data},
    plans::{PlanFile, open_dir, states},
};
use std::{
    fs,
    os::unix::{fs::symlink, process::CommandExt},
};

const NOBODY: u32 = 65534;

#[test]
fn killed_restores_resume_without_a_member() {
    let mut cluster = Cluster::formed(vec![data("m1")], &[]);
    let (repository, source) = (open_dir(&cluster, "repository"), open_dir(&cluster, "source"));
    let (disk, mut content) = (format!("{source}/disk"), vec![0; 16 << 20]);
    rand::fill(&mut content[..]);
    fs::write(&disk, &content).unwrap();
    let line = |line: &str| cluster.ok(&Vec::from_iter(line.split(' ')));
    line(&format!("backup init main --dir {repository}"));
    line(&format!("backup files add uploads --member m1 --path {source}"));
    line(&format!("backup images add vm --member m1 --path {disk}"));
    for what in ["", " --files uploads", " --images vm"] {
        line(&format!("backup run{what}"));
    }
    let key = "repository_file = 'key.json'";
    let plan = PlanFile::new(
        "/nonexistent.toml".as_ref(),
        &[
            &format!("do = 'restore-image'\nimage = 'vm'\ntarget = 'vm.raw'\n{key}"),
            &format!("do = 'restore-files'\nfiles = 'uploads'\ntarget = 'link'\n{key}"),
        ],
    );
    fs::write(plan.at("key.json"), line("--json backup key")).unwrap();
    cluster.kill_members(&["m1"]);
    // A link is filled in place, as a mount point is.
    fs::create_dir(plan.at("volume")).unwrap();
    symlink("volume", plan.at("link")).unwrap();

    for staging in ["vm.raw.sempre-plan.sempre-partial", "volume/.sempre-plan"] {
        let mut run = plan.spawn("run");
        plan.until_exists(staging);
        run.kill().unwrap();
        run.wait().unwrap();
        plan.until_no_process_is_left();
        eprintln!("killed at: {}", states(&plan.ok("report")));
    }
    assert_eq!(states(&plan.ok("run")), "passed passed");
    assert!(fs::read(plan.at("vm.raw")).unwrap() == content);
    assert!(fs::read(plan.at("volume").join(&disk[1..])).unwrap() == content);
    assert_eq!(fs::read_dir(plan.at("volume")).unwrap().count(), 1);
    plan.fails("run", 2, &["vm.raw already exists", "link is not empty"]);

    // A test needs no member either. Its copy admits no other system user.
    let waits = "do = 'command'\nsafe_in_test = true\nrun = '''\n\
        echo $PGPORT > new; mv new port; until test -e go; do sleep 0.05; done\n'''";
    plan.write(&[&format!("do = 'switchover'\n{key}"), waits]);
    let mut test = plan.spawn("test");
    plan.until_exists("port");
    let dsn = common::cluster::dsn("127.0.0.1", plan.read("port").trim().parse().unwrap());
    let connects = |user| {
        let mut psql = common::psql();
        psql.arg(&dsn).args(["-c", "select 1"]).env("HOME", "/nonexistent").uid(user);
        psql.status().unwrap().success()
    };
    let user = nix::unistd::Uid::effective();
    assert!(connects(user.as_raw()) && !(user.is_root() && connects(NOBODY)));
    fs::write(plan.at("go"), "").unwrap();
    assert!(test.wait().unwrap().success() && plan.has_no_copies());
    assert!(plan.ok("report")["rpo_ms"].is_null());
}
