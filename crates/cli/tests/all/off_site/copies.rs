//! Copies of files and images under damage, kills and bad input.

use super::{ADD_COPY, COPY, Machine};
use sempre_test_support::process::{Signal, signal};
use std::{
    thread,
    time::{Duration, Instant},
};

fn copied() -> Machine {
    let machine = Machine::protected("");
    machine.sh(&format!("sempre backup run; {ADD_COPY}; {COPY}"));
    machine
}

#[test]
fn first_copy_that_ended_after_its_key_files_is_completed() {
    let machine = copied();
    machine.sh(&format!("{COPY} --stop; rm -r b/files/{{config,data,index,snapshots}}"));
    for _ in 0..2 {
        machine
            .sh(&format!("fill 200K; sempre backup run; {COPY}; same --repository-file off.key"));
    }
}

#[test]
fn snapshot_that_cannot_be_read_from_the_copy_is_reported_and_replaced() {
    copied().sh(r#"for snapshot in b/files/snapshots/*; do flip $snapshot; done
        fill 200K; sempre backup run
        refused 'cannot be read from off' backup copy --from main --to off
        refused damaged backup verify --repository off
        sempre backup copy --from main --to off
        sempre backup verify --repository off
        same --repository-file off.key"#);
}

#[test]
fn ordinary_run_repairs_the_damage_that_it_can_see() {
    let machine = copied();
    for damage in [
        "flip b/images/disk/backups/*",
        "rm b/files/{index,snapshots}/*; find b/files/data -type f -exec shred -xn1 {} +",
        "rm b/repository",
        "rm b/files/keys/*; flip b/files/config",
        "rm {a,b}/files/index/*; rm $(find b/files/data -type f -size +20k)",
    ] {
        machine.sh(&format!("{damage}; sempre backup copy --from main --to off"));
        machine.sh("same --repository-file off.key; sempre backup verify --repository off");
    }
    machine.sh("echo x >b/images/disk/backups/Thumbs.db; same --repository-file off.key");
}

#[test]
fn ordinary_run_reports_the_damage_that_it_cannot_repair() {
    copied().sh(r#"old=$(ls b/files/snapshots)
        fill 200K; sempre backup run
        sempre backup forget $old --repository main --yes
        flip b/files/snapshots/$old
        refused 'cannot be read from off' backup copy --from main --to off
        sempre backup forget $old --repository off --yes
        sempre backup copy --from main --to off
        same --repository-file off.key

        rm {a,b}/images/disk/packs/*/*0
        refused incomplete backup copy --from main --to off"#);
}

#[test]
fn verification_that_cannot_open_the_copy_raises_the_warning() {
    let machine = copied();
    for damage in ["rm b/repository", "flip b/identity", "rm -r b/keys/*"] {
        machine.sh(&format!("{damage}; refused 'not usable' backup verify --repository off"));
        machine.until("the copy is damaged", |it| it["copies"][0]["damage"].is_string());
        machine.sh("sempre backup copy --from main --to off; same --repository-file off.key");
        machine.until("the copy is repaired", |it| it["copies"][0]["damage"].is_null());
    }
}

#[test]
fn verification_finds_backups_that_have_disappeared() {
    let machine = copied();
    for loss in ["b/files", "b/files/snapshots/*", "b/images"] {
        machine.sh(&format!(
            "rm -r {loss}; refused 'no longer exists' backup verify --repository off"
        ));
        machine.until("the copy is damaged", |it| it["copies"][0]["damage"].is_string());
        machine.sh(&format!("{COPY}; sempre backup verify --repository off"));
    }
    machine.sh("rm {a,b}/files/snapshots/*; sempre config set verify_schedule='*/2 * * * * *'");
    machine.until("both losses are found", |it| {
        ["repositories", "copies"]
            .iter()
            .all(|kind| it[kind][0]["damage"].to_string().contains("no longer exists"))
    });
}

#[test]
fn copy_reports_that_its_source_has_lost_the_newest_backup() {
    copied().sh(&format!(
        r#"fill 200K; sempre backup run; {COPY}
        rm a/files/snapshots/$(ls -t a/files/snapshots | head -1)
        rm -r a/images/disk/*/$(ls a/images/disk/backups | tail -1)*
        refused 'main has lost a backup' backup copy --from main --to off
        sempre backup copy --from off --to main
        sempre backup verify --repository main; {COPY}

        cp -a a old; fill 200K; sempre backup run; mv a new; mv old a
        refused 'main has lost a backup' backup copy --from main --to off
        rm -r a; mv new a; {COPY}

        sempre backup forget --yes --repository main $(ls a/images/disk/backups | tail -1)
        sempre backup prune --yes --repository main
        sempre backup verify --repository main; {COPY}
        rm -r a/images; refused 'no longer exists' backup verify --repository main"#
    ));
}

#[test]
fn damaged_key_files_of_another_master_key_are_kept() {
    copied().sh(r#"sempre backup copy --from main --to off --stop
        for file in b/files/{keys,snapshots}/*; do flip $file; done
        cp -r b/files before
        rm -r a/files; sempre backup run --files set || test -d a/files/snapshots
        refused 'Create a new copy' backup copy --from main --to off
        diff -r before b/files"#);
}

#[test]
fn damage_stays_in_its_repository_and_the_other_one_repairs_it() {
    let machine = copied();
    machine.sh(r#"packs() { find $1/files/data $1/images/disk/packs -type f; }
        for pack in $(packs a); do flip $pack; done
        sempre backup copy --from main --to off
        same --repository off
        sempre backup copy --from off --to main
        same --repository main

        find a -type f -exec shred -xn1 {} +
        refused incomplete backup copy --from main --to off
        sempre status | grep failed
        sempre backup copy --from off --to main
        same --repository main

        rm -r a/*
        refused incomplete backup copy --from main --to off
        sempre backup copy --from off --to main
        fill 1M; sempre backup run
        sempre backup key --rotate --repository main
        fill 1M; sempre backup run
        sempre backup copy --from main --to off
        same --repository-file off.key

        for pack in $(packs b); do flip $pack; done
        sempre config set verify_schedule='*/2 * * * * *'"#);
    machine.until("the damage is found", |it| it["copies"][0]["damage"].is_string());
    machine.sh("sempre config set verify_schedule=
        sempre backup copy --from main --to off
        same --repository off

        cp -a src/data disk.img ..; touch mark; fill 1M; sempre backup run
        for pack in $(find a/files/data a/images/disk/packs -type f -newer mark); do flip $pack; done
        refused incomplete backup copy --from main --to off
        mv ../data src; mv ../disk.img .
        same --repository off
        sempre backup verify --repository off");
}

#[test]
fn retention_differs_by_set_and_by_repository() {
    let machine = copied();
    let counts = |dir: &str| machine.sh(&format!("ls {dir}/files/snapshots | wc -l"));
    machine.sh("refused 'not backed up' backup retention files:other last=1
        refused daily=N backup retention main dayly=1
        sempre backup retention main last=1
        sempre backup retention files:set last=2
        for n in 1 2 3; do fill 100K; sempre backup run; sempre backup copy --from main --to off; done
        sempre backup prune --yes --repository main");
    assert_eq!([counts("a"), counts("b")], ["2", "4"]);
    machine.sh("sempre backup retention off last=3; sempre backup prune --yes --repository off; same --repository off");
    assert_eq!(counts("b"), "3");
}

#[test]
fn prune_of_a_copy_is_refused_if_its_retention_is_shortened_before_the_confirmation() {
    copied().sh(&format!(
        r#"for n in 1 2; do fill 100K; sempre backup run; done; {COPY}
        sempre backup retention off last=2
        answer() {{
            timeout 60 sh -c 'until grep -qs y/N shown; do sleep 0.1; done'
            sempre backup retention off last=1 >&2; echo y
        }}
        answer | script -qefc '"$SEMPRE" --config "$CONFIG" backup prune --repository off' shown && exit 1
        grep 'nothing was removed' shown
        test $(ls b/files/snapshots | wc -l) = 3"#
    ));
}

#[test]
#[ignore = "needs root: mounts a small file system"]
fn wrong_or_full_target_is_refused_and_the_rate_is_limited() {
    let (machine, other) = (Machine::protected(""), copied());
    machine.sh(&format!("other={}
        listing() {{ find $other/a $other/b a -type f | sort; }}; before=$(listing)
        refused itself backup copy --from main --to main
        refused main backup init off --copy-of main --dir $PWD/a
        refused 'not empty' backup init off --copy-of main --dir $other/a
        refused 'not copies of one' backup attach off --copy-of main --repository-file $other/off.key
        [ \"$before\" = \"$(listing)\" ]

        mount -t tmpfs -o size=16M,mode=777 none b; trap 'umount -l b' EXIT
        sempre backup run; {ADD_COPY}; {COPY}
        fill 10M; sempre backup run
        refused space backup copy --from main --to off
        sempre backup verify --repository off
        mount -o remount,size=100M b
        {COPY}; same --repository off", other.dir.display()));
    other.sh("fill 1M; sempre backup run");
    let began = Instant::now();
    let bytes =
        other.json("backup copy --from main --to off --max-rate 1MB")["bytes"].as_u64().unwrap();
    assert!(bytes > 2 << 20 && began.elapsed().as_secs() >= bytes >> 20, "{bytes}");
}

/// Starts a slow copy, and kills its worker at a random time. Returns whether that interrupted it.
pub fn kill_a_copy(machine: &Machine, meanwhile: &str) -> bool {
    let before = machine.workers();
    let mut copy = machine.command(&format!("{COPY} --max-rate 4MB 2>/dev/null")).spawn().unwrap();
    let worker = machine.cluster.until("the copy runs", |_| {
        let new = machine.workers().into_iter().find(|it| !before.contains(it));
        new.map(Some).or(copy.try_wait().unwrap().map(|_| None))
    });
    thread::scope(|scope| {
        scope.spawn(|| machine.sh(meanwhile));
        thread::sleep(Duration::from_millis(rand::random_range(0..1500)));
        let is_killed = worker.is_some_and(|pid| signal(pid, Signal::SIGKILL).is_ok());
        machine.sh(&format!("{COPY} --stop"));
        copy.wait().unwrap();
        is_killed
    })
}

#[test]
fn killed_copy_restores_all_that_it_lists() {
    let machine = copied();
    let back_up = "fill 1M; md5sum src/data disk.img >>sums; sempre backup run; sempre backup prune --yes --repository main";
    machine.sh(&format!(
        "md5sum src/data disk.img >sums; sempre backup retention main last=2; sempre backup \
         retention off last=4; {back_up}"
    ));
    let mut kills = 0;
    while kills < 20 {
        kills += usize::from(kill_a_copy(&machine, back_up));
        machine.sh("sempre backup verify --repository-file off.key
            restore() { rm -rf back; sempre restore --repository-file off.key --target back $@; }
            for id in $(ls b/files/snapshots); do
                # Retention flags a snapshot before it removes the file.
                if [ -e b/files/marks/$id/forgotten ]; then continue; fi
                restore --files set --snapshot $id
                grep $(md5sum <back$PWD/src/data | cut -c-32) sums
            done
            restore --images disk
            grep $(md5sum <back | cut -c-32) sums");
    }
    machine.sh(&format!("sempre backup retention off all; {COPY}; same --repository-file off.key"));
}

#[test]
fn losses_and_foreign_files_do_not_pass_as_complete() {
    copied().sh(
        r#"copy='backup copy --from main --to off'; repair='backup copy --from off --to main'
        mkdir -m 0 {a,b}/lost+found; touch {a,b}/images/disk/backups/.DS_Store
        mv a/images moved; ln -s ../moved a/images; sempre $copy
        fill 1M; sempre backup run; sempre $copy
        rm -r b/files/{data,index}; flip b/identity; sempre $copy
        same --repository off

        rm -r a/files; refused 'lost a backup: the newest snapshot of file set set' $copy; sempre $repair
        mv b away; refused 'no longer has' $copy; sempre status | grep '1 copy'; mv away b

        fill 1M; sempre backup run
        pack=$(ls -t a/images/disk/packs/*/* | head -1)
        truncate -s 44 $pack
        refused incomplete $copy
        sempre backup verify --repository off
        touch a/images/disk/backups/x.locked; refused 'move everything' $repair
        rmdir {a,b}/lost+found"#,
    );
}
