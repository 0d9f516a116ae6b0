//! The machine settings in a repository: replacements, clones, lost snapshots and swapped disks.

use super::{ADD_COPY, COPY, Machine};
use crate::common::has_no_warnings;
use sempre_backup_jobs::{RepositoryLocation, machine::Settings};
use sempre_model::Condition;

/// Stops a machine, and removes its member directory.
fn lose(machine: &mut Machine) {
    machine.cluster.kill_agent("m1");
    machine.sh(r#"rm -r "$(sed -n 's/^dir = "\(.*\)"/\1/p' "$CONFIG" | head -n 1)""#);
}

#[test]
fn key_of_a_served_directory_restores_without_its_member() {
    let mut machine = Machine::start("[[repository]]\ndir = '@/a'");
    machine.protect("--dir $PWD/a --on m1");
    machine.sh("sempre backup run; sempre --json backup key >main.key");
    lose(&mut machine);
    let new = Machine::start(&format!("[[repository]]\ndir = '{}/a'", machine.dir.display()));
    new.sh(&format!(
        "sempre backup attach main --take-over --repository-file {}/main.key
        sempre --json status | grep -q 'newest_unix_ms.: *[0-9]'",
        machine.dir.display()
    ));
    drop(new);
    machine.sh("same --repository-file main.key; rm $CONFIG; same --repository-file main.key
        mv a moved; refused 'Mount its disk' restore --files set --target x --repository-file main.key
        same --dir moved --key-file main.key");
}

#[test]
fn replacement_continues_the_sets_schedules_and_retention_also_from_a_copy() {
    let mut old = Machine::protected("");
    old.sh(&format!(
        "{ADD_COPY}; sempre backup retention files:set last=9; sempre --json backup key >main.key
        sempre config set backup_schedule='0 3 1 1 *' backup_keep_daily=14"
    ));
    // The agent stores the settings by itself, and a copy gets them with the backups.
    let location: RepositoryLocation = serde_json::from_value(old.json("backup key")).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let repository = runtime.block_on(location.open()).unwrap();
    old.cluster.until("the repository has the last change of the settings", |_| {
        let stored = serde_json::to_value(runtime.block_on(Settings::read(&repository)).ok()??);
        (stored.unwrap()["policy"]["backup_keep_daily"] == 14).then_some(())
    });
    old.sh(&format!("sempre backup run; {COPY}; test -d b/machine/settings"));
    let policy = old.json("config show")["policy"].take();
    lose(&mut old);
    for key in ["main.key", "off.key"] {
        let new = Machine::start("");
        let file = old.dir.join(key);
        let said = new.sh(&format!(
            "sempre backup attach main --take-over --repository-file {} 2>&1",
            file.display()
        ));
        assert!(said.contains("the copy off is not continued"), "{said}");
        assert_eq!(new.json("config show")["policy"], policy);
        let status = new.json("status");
        let sources = status["protected"].as_array().unwrap();
        assert!(
            sources.len() == 2
                && sources.iter().all(|it| it["copies"][0]["newest_unix_ms"].is_u64()),
            "{status}"
        );
        new.sh("sempre backup run --files set; sempre backup run --images disk");
    }
}

#[test]
fn moved_repository_keeps_its_sets() {
    let machine = Machine::protected("");
    machine.sh("sempre backup run; sempre --json backup key >main.key; mv a moved
        set -- backup attach main --dir $PWD/moved --key-file main.key --take-over
        refused 'If it has moved' $@; sempre backup detach main --yes | grep 'brings them back'; sempre $@
        sempre backup files add set --path $PWD/src; fill 1K; sempre backup run; same");
}

#[test]
fn attach_without_take_over_leaves_the_stored_sets() {
    let machine = Machine::protected("");
    machine.until("the settings are stored", |_| machine.dir.join("a/machine/settings").exists());
    // The agent compares its settings with those of the repository once a second.
    machine.sh(
        "sempre backup run; sempre --json backup key >main.key; sempre backup detach main --yes
        sempre backup attach main --repository-file main.key 2>&1 | grep 'next.*files add'; sleep 3
        sempre backup attach main --take-over; fill 1K; sempre backup run; same",
    );
}

#[test]
#[ignore = "needs root: mounts a file system"]
fn snapshots_are_forgotten_and_pruned_on_a_full_disk() {
    let machine = Machine::start("");
    machine.sh("trap 'umount -l a' EXIT; mount -t tmpfs -o size=16M,mode=777 none a
        sempre backup init main --dir $PWD/a; sempre backup files add set --path $PWD/src
        for n in 1 2 3; do head -c 1M /dev/urandom >src/$n; rm -f src/$((n - 2)); sempre backup run || true; done
        head -c 17M /dev/zero >a/other || true; set -- $(ls -tr a/files/snapshots); test $# = 3
        sempre backup forget $1 --yes; sempre backup prune --yes; test ! -e a/files/snapshots/$1
        sempre backup verify");
}

#[test]
fn clone_is_refused_and_the_machine_that_takes_over_continues() {
    let machine = Machine::protected("");
    // A clone has the tokens of the time when it was made.
    machine.sh(ADD_COPY);
    machine.sh(r#"sempre backup run; tokens=$(echo "$(dirname "$CONFIG")"/*/writer-main.token)
        cp "$tokens" clone; sempre backup run; cp "$tokens" original; cat clone >"$tokens"
        refused 'copy of this member' backup run --files set
        refused 'copy of this member' backup run --images disk
        refused 'copy of this member' backup forget $(ls a/files/snapshots | head -n 1) --yes
        refused 'copy of this member' backup prune --yes
        refused 'copy of this member' backup prune --yes --repository off
        refused 'copy of this member' backup copy --from main --to off
        refused 'copy of this member' backup key --rotate
        test $(ls a/files/snapshots | wc -l) = 2
        cp "$tokens" clone; cat original >"$tokens"; sempre backup run; cp "$tokens" original
        cat clone >"$tokens"; sempre backup attach main --take-over; sempre backup run
        cat original >"$tokens"; refused 'copy of this member' backup run --files set"#);
    machine.cluster.until_condition(Condition::BackupFailed, "take-over");
}

#[test]
fn lost_snapshot_is_reported_and_repaired_and_a_forgotten_one_stays_away() {
    let machine = Machine::protected("");
    machine.sh(&format!(
        "{ADD_COPY}; for n in 1 2 3 4 5; do fill 1K; sempre backup run --files set; done; {COPY}
        set -- $(ls -tr a/files/snapshots)
        sempre backup forget $1 --yes; sempre backup prune --yes; test ! -e a/files/snapshots/$1
        sempre backup verify; rm a/files/snapshots/$2; refused ${{2:0:8}} backup verify
        sempre backup run --files set || true; sempre status | grep -q disappeared
        sempre backup copy --from off --to main
        test -e a/files/snapshots/$2; test ! -e a/files/snapshots/$1; sempre backup verify
        cp -a a earlier; sempre backup run --files set || true; {COPY}; newest=$(ls -t a/files/snapshots | head -n 1)
        rm -r a; mv earlier a; sempre backup run --files set 2>&1 | grep ${{newest:0:8}}
        sempre backup copy --from off --to main; test -e a/files/snapshots/$newest
        rm -r a/files a/machine; sempre backup copy --from off --to main || true
        test -e a/files/snapshots/$2; test ! -e a/files/snapshots/$1; test -d a/machine/settings
        rm b/files/snapshots/$1; refused ${{1:0:8}} backup verify --repository off"
    ));
}

#[test]
fn repair_does_not_revive_a_forgotten_image_backup() {
    let machine = Machine::protected("");
    machine.sh(&format!(
        "{ADD_COPY}; for n in 1 2 3; do sempre backup run --images disk; done; {COPY}
        backups=a/images/disk/backups; set -- $(ls $backups)
        sempre backup forget $2 --yes; sempre backup unforget $2
        sempre backup forget $1 --yes; sempre backup prune --yes; test ! -e $backups/$1; {COPY}
        for lost in $backups/$2 'a/images a/machine'; do
            rm -r $lost; sempre backup copy --from off --to main
            test -e $backups/$2; test ! -e $backups/$1
        done"
    ));
}

#[test]
fn damaged_snapshot_that_stops_retention_is_a_warning() {
    let machine = Machine::protected("");
    machine.sh("sempre backup run --files set; flip a/files/snapshots/*; sempre backup retention main last=1
        for n in 1 2; do fill 1K; sempre backup run --files set; done");
    machine.cluster.until_condition(Condition::RetentionFailed, "is damaged");
}

#[test]
fn swapped_disks_are_copies_in_one_directory() {
    let machine = Machine::protected("");
    machine.sh("sempre backup run; sempre backup init odd --copy-of main --dir $PWD/b
        sempre --json backup key --repository odd >odd.key; sempre backup copy --from main --to odd
        refused 'not empty' backup init even --copy-of main --dir $PWD/b
        mv b odd; mkdir -m 777 b; sempre backup init even --copy-of main --dir $PWD/b
        fill 1K; sempre backup run; sempre backup copy --from main --to even; ls -R b >before
        refused 'not mounted' backup copy --from main --to odd; ls -R b | cmp before -");
    let status = machine.until("no disk is a warning", has_no_warnings);
    let newest = |n: usize| status["protected"][0]["copies"][n]["newest_unix_ms"].as_u64().unwrap();
    assert!(newest(1) > newest(2), "each disk has its own age: {status}");
    let events = machine.sh("sempre events");
    assert_eq!(events.matches("the copy to odd completed").count(), 1, "{events}");
    machine.sh("mv b even; mv odd b; sempre backup copy --from main --to odd; same --repository-file odd.key");
}

#[test]
fn failed_setup_does_not_shorten_the_retention_of_a_later_take_over() {
    let mut old = Machine::protected("");
    let newest_settings = || {
        let versions = std::fs::read_dir(old.dir.join("a/machine/settings")).ok()?;
        versions.map(|entry| entry.unwrap().file_name()).max()
    };
    old.sh("sempre backup run; sempre --json backup key >main.key");
    let first = old.cluster.until("the repository has the settings", |_| newest_settings());
    old.sh("sempre config set backup_window_ms=365d backup_keep_last=5; sempre backup run");
    old.cluster.until("it has the new ones", |_| newest_settings().filter(|it| *it > first));
    let window = old.json("config show")["policy"]["backup_window_ms"].take();
    lose(&mut old);
    let new = Machine::start("");
    new.sh(&format!(
        "set -- setup --yes --engine none --backup-dir {0}/a; sempre config set backup_keep_last=2
        refused 'would mean 30 ms' $@ --backup-keep 30; refused 'repository' $@
        sempre $@ --take-over {0}/main.key 2>&1 | grep 'backup_keep_last was 5'",
        old.dir.display()
    ));
    assert_eq!(new.json("config show")["policy"]["backup_window_ms"], window);
}

#[test]
fn setup_keeps_the_retention_of_set_and_names_a_path_without_a_file_set() {
    let machine = Machine::start("[[files]]\npath = '@/src'\n[[files]]\npath = '@/b'");
    machine.sh("sempre setup --yes --engine none --backup-dir $PWD/a --set backup_window_ms=90d
        sempre config export | grep 'backup_window_ms = .90d'
        sempre backup files remove system; sempre backup files add one --path $PWD/src
        sempre setup --yes --engine none --files $PWD/src,$PWD/b 2>&1 | grep '/b is in no file set'");
}
