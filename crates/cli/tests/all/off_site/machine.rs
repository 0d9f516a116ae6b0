//! Root's files, the commands of a file set, a repository server, and the console.

use super::{ADD_COPY, COPY, Machine};
use sempre_backup_jobs::RepositoryLocation;
use sempre_model::backup::StoreAt;

#[test]
#[ignore = "needs root"]
fn helper_reads_only_below_the_listed_paths() {
    let machine = Machine::protected("[[files]]\npath = '@/src'\n[[files]]\npath = '@/alias'");
    machine.sh(r#"mkdir -m 700 src2 src/private; echo secret | tee src2/key src/private/key
        ln -s ../src2 src/link; chmod 0 src/private/key; chmod 700 src
        sempre backup run; same
        test $(stat -c %a%U back$PWD/src/private/key) = 0root

        refused "cannot read $PWD/src2, and no "'`[[files]]` table of its config file lists it' \
            backup files add outside --path $PWD/src2
        refused 'src/../src2 must be an absolute path without `..`' \
            backup files add outside --path $PWD/src/../src2

        not_followed='no link is followed below a path of `[[files]]`; name its target'
        for path in src/link src/link/key; do
            sempre backup files add outside --path $PWD/$path
            refused "src/link: $not_followed" backup run --files outside
            sempre backup files remove outside
        done
        mkdir src/swap; touch src/swap/key; sempre backup files add swapped --path $PWD/src/swap
        rm -r src/swap; ln -s ../src2 src/swap
        refused "src/swap: $not_followed" backup run --files swapped

        # The helper itself refuses this one.
        ln -s src2 alias; chown -h nobody alias; sempre backup files add aliased --path $PWD/alias
        refused "alias: it leads through a link that root does not own; list the link's target" \
            backup run --files aliased
        test $(ls a/files/snapshots | wc -l) = 1"#);
}

#[test]
#[ignore = "needs root"]
fn commands_surround_a_snapshot_and_also_follow_a_failure_or_a_kill() {
    let mut machine = Machine::protected(
        "[[files]]
        path = '@/src'
        before = 'echo before >@/log; test ! -e @/fail'
        snapshot_create = 'echo create >>@/log; cp -a @/src @/snap; echo later >@/src/later'
        snapshot_path = '@/snap'
        snapshot_remove = 'rm -rf @/snap; echo remove >>@/log'
        after = 'echo after >>@/log'",
    );
    let log = |machine: &Machine| machine.sh("xargs <log");
    machine.sh("sempre backup run; rm src/later; same");
    assert_eq!(log(&machine), "before create after remove");
    machine.sh("touch fail; refused before backup run --files set; rm fail");
    assert_eq!(log(&machine), "before after");
    machine.sh("fill 20M; sempre config set backup_max_bytes_per_s=1MB backup_interval_ms=1s");
    machine
        .cluster
        .until("the snapshot is read", |_| (log(&machine) == "before create after").then_some(()));
    machine.cluster.kill_agent("m1");
    machine
        .cluster
        .until("the snapshot is removed", |_| log(&machine).ends_with("remove").then_some(()));
}

#[test]
fn status_counts_a_snapshot_only_while_it_is_not_forgotten() {
    let machine = Machine::protected("");
    machine.sh("sempre backup run --files set");
    let set = || machine.json("status")["repositories"][0]["files"][0].clone();
    let id = machine.sh("ls a/files/snapshots");
    assert!(set()["newest_unix_ms"].is_u64());
    machine.sh(&format!("sempre backup forget {id} --yes"));
    assert!(set()["newest_unix_ms"].is_null(), "{}", set());
    machine.sh(&format!("sempre backup unforget {id}"));
    assert!(set()["newest_unix_ms"].is_u64(), "{}", set());
}

#[test]
fn machines_on_a_server_cannot_reach_each_other() {
    let server = Machine::start("[[repository]]\ndir = '@/a'\nmachines = true");
    let [one, two] = ["one", "two"].map(|name| {
        let machine = Machine::start("");
        server.sh(&format!("sempre backup machines add {name} >{}/token", machine.dir.display()));
        machine.protect("--server-token token");
        machine.sh("sempre backup run; sempre --json backup key >main.key");
        machine
    });
    let location: RepositoryLocation = serde_json::from_value(one.json("backup key")).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for (dir, key) in [
            ("a/one", "repository"),
            ("a/two", "repository"),
            ("a", "two/repository"),
            ("a/one/../two", "repository"),
            ("a/one", "../two/repository"),
        ] {
            let mut location = location.clone();
            let StoreAt::Server(at) = &mut location.store else { panic!("another store") };
            at.on.folder = server.dir.join(dir);
            let (store, is_own) =
                (location.store().unwrap(), !format!("{dir}{key}").contains("two"));
            assert_eq!(store.get(key).await.is_ok(), is_own, "{dir} {key}");
            assert!(is_own || store.delete(key).await.is_err(), "{dir} {key}");
        }
    });
    two.sh("rm $CONFIG; same --repository-file main.key");
    server.sh(&format!(
        "sempre backup machines remove one; sempre backup machines add one >{}/token",
        one.dir.display()
    ));
    one.sh("refused 'token is not valid' backup run; sempre backup credentials --server-token token; fill 1K; sempre backup run; same
        same --server-token token --key-file main.key");
    server.sh("mv a unmounted; mkdir a");
    server
        .cluster
        .until_condition(sempre_model::Condition::ServedDirectoryNotReady, "mount its disk");
}

#[test]
#[ignore = "needs Chromium"]
fn only_an_admin_downloads_a_file_and_its_name_stays_text() {
    let machine = Machine::protected("");
    machine.sh(&format!(r#"cp src/data $'src/<b>"a\r\nX: %41é'; sempre backup run; {ADD_COPY}; {COPY}
        export NODE_PATH=${{SEMPRE_DRIVERS:-/var/tmp/sempre-drivers}}/node_modules
        node {}/tests/all/off_site/console.cjs {} $(sempre access add op --role operator) $(sempre access add ad --role admin)
        cmp downloaded src/data
        sempre audit | grep '<b>'"#, env!("CARGO_MANIFEST_DIR"), machine.cluster.member("m1").rest()));
}

#[test]
#[ignore = "needs root: mounts file systems"]
fn snapshot_is_not_bypassed_and_omits_no_volume() {
    let machine = Machine::protected(
        "[[files]]
        path = '@/src'
        snapshot_create = 'cp -ax @/src @/snap'
        snapshot_path = '@/snap'
        snapshot_remove = 'rm -rf @/snap'
        after = 'echo late >@/src/inner/dump'
        [[files]]
        path = '@/src/inner'
        before = 'echo fresh >@/src/inner/dump'
        [[files]]
        path = '@/src/listed'",
    );
    machine.sh("mkdir src/{inner,listed,other}; trap 'umount src/{listed,other}' EXIT
        mount -t tmpfs none src/listed; date >src/listed/file
        sempre backup run; echo fresh >src/inner/dump; same
        mount -t tmpfs none src/other; date >src/other/file
        refused 'lacks this file system' backup run
        ln -s src link; sempre backup files add alias --path $PWD/link
        refused 'another name' backup run --files alias");
}
