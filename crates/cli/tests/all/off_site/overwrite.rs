//! Restores over existing files, and live SQLite databases.

use super::Machine;
use sempre_model::Condition;

/// `list` prints the tree with its metadata, and `over` restores onto it.
const FUNCTIONS: &str = r#"
list() { find src -printf '%p %y %m %U %n %T@ %l\n' | sort; find src -type f -exec cksum {} + | sort; }
over() { sempre restore --files set --target / --overwrite --yes "$@"; }
"#;

pub(super) fn only_what_differs_is_written(machine: &Machine) {
    let script = r#"mkdir -p src/dir/deep outside; date | tee src/{kept,mode,gone,kind,dir/deep/file} >outside/file
        ln src/data src/link; ln -s data src/symlink; sempre backup run --files set; list >before
        inodes=$(stat -c %i src/{kept,mode}); over --dry-run | grep -x '0 entries would change.*'
        flip src/data; touch -r src/kept src/data; chmod 600 src/mode; rm -r src/{gone,kind,symlink,dir}
        ln -s ../outside src/dir; mkdir src/kind; touch src/kind/inner src/extra; list >changed
        over --dry-run 2>&1 | grep 'would fail.*a directory has its name'
        over --dry-run --delete >plan; list | cmp changed -
        for line in 'replace  .*/data' 'replace  .*/link' 'metadata .*/mode' 'create   .*/gone' 'delete   .*/extra'; do
            grep -x "$line" plan
        done
        rm -r src/kind; refused 'confirmation is required' restore --files set --target / --overwrite
        refused 'link to a directory' restore --files set --target / --overwrite --yes; test -L src/dir
        test -e src/gone; test -e src/extra; over --delete; test "$(ls outside)" = file
        list | diff before -; test "$(stat -c %i src/{kept,mode})" = "$inodes"
        touch src/.sempre-partial-0123456789abcdef; ln src/kept outside/merged; over; list | diff before -"#;
    machine.sh(&format!("{FUNCTIONS}{script}"));
}

#[test]
fn delete_spares_what_the_backup_did_not_read_and_damage_spares_the_old_file() {
    let machine = Machine::protected("");
    let script = r#"sempre backup files remove set; sempre backup files add set --path $PWD/src --exclude '*.tmp'
        mkdir src/{one,copy}; date >src/one/file; sempre backup run --files set
        mkdir src/new; touch src/{a.tmp,extra,new/b.tmp,new/c,one/extra} beside
        over --delete --path $PWD/src/one; test ! -e src/one/extra; test -e src/extra
        cp -a a/. src/copy; over --delete; test -e src/copy/identity
        test "$(echo src/* src/new/* beside*)" = 'src/a.tmp src/copy src/data src/new src/one src/new/b.tmp beside'
        echo present | tee src/{data,data-wal,renamed}; flip "$(ls -S a/files/data/*/* | head -n 1)"
        refused 'damaged or missing' restore --files set --target / --overwrite --delete --yes
        grep -x present src/data; ls src/{data-wal,renamed}; test -z "$(find src -name '.sempre*')""#;
    machine.sh(&format!("{FUNCTIONS}{script}"));
}

#[test]
#[ignore = "needs root: mounts file systems"]
fn files_are_restored_across_mounts_and_not_into_the_member() {
    let machine = Machine::protected("[[files]]\npath = '@/src'");
    let script = r#"mkdir src/volume; date >src/volume/file; chown 7:7 src/volume/file; sempre backup run --files set
        new=new$PWD/src/volume; mkdir -p $new; trap 'umount $new src/other' EXIT; mount -t tmpfs none $new
        sempre restore --files set --target new; test "$(stat -c %u $new/file)" = 7
        refused 'not empty' restore --files set --target new
        mkdir src/other; mount -t tmpfs none src/other; touch src/other/file; over --delete; test -e src/other/file
        mount -t tmpfs none src/volume; touch src/volume/new; over --delete; test -e src/volume/new; umount src/volume
        sempre --json backup key >main.key; echo state >src/volume/file
        sed "s#^dir = .*#dir = '$PWD/src/volume'#" $CONFIG >other.toml; CONFIG=other.toml
        over --repository-file main.key | grep '^skip'; grep -x state src/volume/file
        mkdir -p member/data src/tablespace; touch src/tablespace/table; ln -s $PWD/src/tablespace member/data/link
        sed -i "s#^dir = .*#dir = '$PWD/member'#" other.toml
        over --repository-file main.key --delete; test -e src/tablespace/table"#;
    machine.sh(&format!("{FUNCTIONS}{script}"));
}

#[test]
fn links_that_lead_to_the_member_are_kept() {
    let machine = Machine::protected("");
    let script = r#"mkdir src/db; ln -s data src/retargeted; date >src/db/old; sempre backup run --files set
        sempre --json backup key >main.key; mkdir -p disk/member; rm -r src/db
        for link in db retargeted new; do ln -sfn ../disk src/$link; done
        sed "s#^dir = .*#dir = '$PWD/src/db/member'#" $CONFIG >other.toml; CONFIG=other.toml
        over --repository-file main.key --delete | grep '^skip.*src/db'
        test "$(readlink src/{db,retargeted,new} | uniq)" = ../disk; test "$(ls disk)" = member"#;
    machine.sh(&format!("{FUNCTIONS}{script}"));
}

#[test]
#[ignore = "needs root: runs as another user"]
fn owner_restores_into_read_only_directories() {
    let machine = Machine::protected("");
    let script = r#"mkdir src/dir; date >src/dir/file; chmod 555 src/dir; chown -R nobody: src
        sempre backup run --files set; list >before; sempre --json backup key >main.key
        rm src/dir/file; mkdir src/dir/extra; touch src/dir/extra/file; chmod 555 src/dir/extra
        chown -R nobody: src main.key; cp "$SEMPRE" program
        setpriv --reuid nobody --regid nogroup --clear-groups ./program --config "$CONFIG" restore \
            --repository-file main.key --files set --target / --overwrite --delete --yes; list | diff before -"#;
    machine.sh(&format!("{FUNCTIONS}{script}"));
}

/// Moves amounts between rows until it is killed. The first argument is the pause between commits.
const WRITER: &str = r#"
import sqlite3, sys, time
db = sqlite3.connect("src/app.db", isolation_level=None)
db.execute(f"pragma journal_mode={sys.argv[2]}")
db.execute("pragma wal_autocheckpoint=20")
db.execute("create table if not exists t (n, text)")
while True:
    db.executescript("begin; insert into t values (1, randomblob(9000)), (-1, ''); "
        "delete from t where rowid <= (select max(rowid) - 400 from t); commit")
    time.sleep(float(sys.argv[1]))
"#;

#[test]
fn live_sqlite_database_is_copied_at_one_point_in_time_or_reported() {
    let machine = Machine::protected("");
    std::fs::write(machine.dir.join("writer.py"), WRITER).unwrap();
    let check = r#"python3 -c "import sqlite3, os; db = sqlite3.connect(os.environ['SEMPRE_FILES'] + '$PWD/src/app.db')
assert db.execute('pragma integrity_check').fetchone() == ('ok',) and db.execute('select sum(n) from t').fetchone() == (0,)""#;
    std::fs::write(machine.dir.join("check"), check).unwrap();
    for mode in ["wal", "delete"] {
        machine.sh(&format!(
            "python3 writer.py 0.3 {mode} & trap 'kill $!' EXIT; sleep 1
            for n in 1 2 3; do
                sempre backup run --files set >said 2>&1 || true
                grep -q 'not copied at one point' said || sempre drill restore --files set --target drill --check 'sh check'
            done
            kill $!; python3 writer.py 0 {mode} & sleep 1; sempre config set backup_max_bytes_per_s=2MB
            sempre backup run --files set 2>&1 | grep 'not copied at one point.*app.db'
            refused app.db drill restore --files set --target drill; sempre config set backup_max_bytes_per_s=0"
        ));
        machine.cluster.until_condition(Condition::BackupInconsistent, "app.db");
        machine.sh("sempre backup run --files set || true; sempre drill restore --files set --target drill --check 'sh check'");
        machine.cluster.until_condition_ends(Condition::BackupInconsistent);
    }
    machine.sh(&format!(
        "{FUNCTIONS} rm -f src/app.db-*; sempre backup run --files set || true
        touch src/app.db-wal; sempre backup run --files set || true
        sempre restore --files set --path $PWD/src/app.db --target one; test -e one$PWD/src/app.db-wal
        rm src/app.db-wal; sempre backup run --files set || true
        touch src/app.db-{{wal,shm}} src/data-wal; over --path $PWD/src/app.db; over
        test \"$(echo src/*)\" = 'src/app.db src/data src/data-wal'"
    ));
}
