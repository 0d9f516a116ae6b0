//! One list of safeguards, run against a database, a file set and an image.

use crate::common::{
    cluster::{Cluster, Spec, data},
    conditions::warning,
    http_get,
    preload::Preload,
};
use sempre_model::Condition::{
    self, BackupAnomaly, BackupsGone, DrillFailed, RepositoryDamaged, RetentionHeld,
};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
};

struct Source {
    cluster: Cluster,
    /// The key of its backups in the listing: `backups`, `files` or `images`.
    kind: &'static str,
    repository: PathBuf,
    file: PathBuf,
}

impl Source {
    fn start(kind: &'static str) -> Self {
        Self::start_as(kind, data("m1"))
    }

    fn start_as(kind: &'static str, member: Spec) -> Self {
        let cluster = Cluster::formed(vec![member], &[]);
        let repository = cluster.shared_dir("repository");
        let file = cluster.shared_dir("source").join("content");
        let source = Self { cluster, kind, repository, file };
        source.ok(&format!("backup init main --dir {}", source.repository.display()));
        if kind == "backups" {
            source
                .sql("create table big as select repeat('x', 1000) from generate_series(1, 45000)");
            source.sql("vacuum freeze big");
        } else {
            fs::write(&source.file, String::from_iter((0..50_000).map(|n| format!("{n}\n"))))
                .unwrap();
            let path = if kind == "files" { source.file.parent().unwrap() } else { &source.file };
            source.ok(&format!("backup {kind} add x --member m1 --path {}", path.display()));
        }
        source
    }

    fn sql(&self, statement: &str) {
        self.cluster.sql("m1", statement);
    }

    fn run(&self, line: &str) -> (i32, String, String) {
        let option =
            if self.kind == "backups" { String::new() } else { format!("--{} x", self.kind) };
        self.cluster.at("m1", &Vec::from_iter(line.replace("SOURCE", &option).split_whitespace()))
    }

    fn ok(&self, line: &str) -> String {
        let (exit, out, error) = self.run(line);
        assert_eq!(exit, 0, "{line}: {error}");
        out
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("--json {line}"))).unwrap()
    }

    fn back_up(&self) -> String {
        self.json("backup run SOURCE")["id"].as_str().unwrap().to_owned()
    }

    fn ids(&self) -> Vec<String> {
        let listed = self.json("backup list")["repositories"][0][self.kind].take();
        listed.as_array().unwrap().iter().map(|b| b["id"].as_str().unwrap().to_owned()).collect()
    }

    #[track_caller]
    fn fails(&self, line: &str, words: &str) {
        let (exit, _, error) = self.run(line);
        assert!(exit != 0 && error.contains(words), "{line}: exit {exit}, {error}");
    }

    /// The command line of a drill.
    fn drill(&self) -> String {
        let target = format!("--target {}", self.cluster.folder.path().display());
        let target = if self.kind == "backups" { "" } else { &target };
        format!("drill restore SOURCE {target}")
    }

    /// Waits until the status and the console both have a warning with these words.
    fn until_warning(&self, condition: Condition, words: &str) {
        self.cluster.until(&format!("{} is shown with `{words}`", condition.id()), |cluster| {
            let page = http_get(&cluster.member("m1").rest(), "/ui/")?.to_lowercase();
            (warning(&cluster.status()?, condition, words).is_some() && page.contains(words))
                .then_some(())
        });
    }

    fn empty(&self) {
        match self.kind {
            "backups" => self.sql("drop table big"),
            "files" => fs::remove_file(&self.file).unwrap(),
            _ => fs::write(&self.file, vec![0; self.file.metadata().unwrap().len() as usize])
                .unwrap(),
        }
    }

    fn damage(&self) {
        let packs = match self.kind {
            "backups" => "packs",
            "files" => "files/data",
            _ => "images/x/packs",
        };
        let list = |path: &Path| fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        let packs = list(&self.repository.join(packs)).flat_map(|directory| list(&directory));
        let pack = packs.max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
        let mut content = fs::read(&pack).unwrap();
        content[1000] ^= 1;
        fs::write(pack, content).unwrap();
    }
}

fn damage_warns_until_it_is_repaired(source: &Source) {
    let damaged = source.back_up();
    assert_eq!(source.ok("backup list").contains("never had a drill"), source.kind == "backups");
    source.damage();
    source.fails(&source.drill(), "SEMPRE-0072");
    source.until_warning(DrillFailed, "the last drill");
    assert_eq!(source.run("backup verify").0, 1);
    assert!(source.ok("backup list").contains(&format!("found damage in {damaged}")));
    source.ok(&format!("backup accept {}", source.back_up()));
    // The new backup does not refer to the damage.
    source.ok(&source.drill());
    source.cluster.until_condition_ends(DrillFailed);
    source.until_warning(RepositoryDamaged, "repository main is damaged");
    source.ok(&format!("backup forget {damaged} --yes"));
    source.ok("backup verify");
    source.cluster.until_condition_ends(RepositoryDamaged);
}

fn retention_needs_consent_and_respects_a_hold(source: &Source) {
    let ids = Vec::from_iter((0..3).map(|_| source.back_up()));
    source.ok(&format!("backup hold {}", ids[0]));
    source.fails(&format!("backup forget {} --yes", ids[0]), "under a hold");
    source.ok(&format!("backup forget {} --yes", ids[1]));
    assert!(!source.ids().contains(&ids[1]));
    source.ok(&format!("backup unforget {}", ids[1]));

    source.ok("config set backup_keep_last=1");
    let newest = source.back_up();
    assert_eq!(source.ids().len(), 5);
    source.until_warning(RetentionHeld, "is held back");
    source.ok("backup prune --yes");
    assert_eq!(source.ids(), [ids[0].clone(), newest]);
    source.cluster.until_condition_ends(RetentionHeld);
    source.ok(&format!("backup hold {} --release", ids[0]));
}

fn emptied_source_suspends_retention(source: &Source) {
    let mut kept = source.ids();
    source.empty();
    kept.extend([source.back_up(), source.back_up()]);
    source.until_warning(BackupAnomaly, "has an anomaly");
    assert!(source.ok(&format!("backup show {}", kept[2])).contains("shrank"));
    source.ok("backup prune --yes");
    assert_eq!(source.ids(), kept);
    assert_eq!(source.json(&format!("backup forget {} --yes", kept[2]))["held"], kept[1]);
    source.ok(&format!("backup hold {} --release", kept[1]));
    source.ok(&format!("backup unforget {}", kept[2]));
    source.back_up();
    source.until_warning(BackupAnomaly, "has an anomaly");
    source.ok(&format!("backup accept {}", kept[2]));
    source.cluster.until_condition_ends(BackupAnomaly);

    for id in &kept[..3] {
        source.ok(&format!("backup forget {id} --yes"));
    }
    source.until_warning(BackupsGone, "check who forgot or deleted them");
}

fn drills_are_scheduled(source: &Source) {
    let drills = |cluster: &Cluster| {
        Value::from(cluster.events()).to_string().matches("succeeded in").count()
    };
    let before = drills(&source.cluster);
    source.ok("config set drill_interval_ms=3s");
    source.cluster.until("a drill succeeds", |cluster| (drills(cluster) > before).then_some(()));
}

fn run(kind: &'static str) {
    let source = Source::start(kind);
    damage_warns_until_it_is_repaired(&source);
    retention_needs_consent_and_respects_a_hold(&source);
    emptied_source_suspends_retention(&source);
    drills_are_scheduled(&source);
}

#[test]
fn database_has_all_safeguards() {
    run("backups");
}

#[test]
fn image_has_all_safeguards() {
    run("images");
}

fn backup_avoids_damage_that_only_a_drill_or_a_restore_has_found(kind: &'static str) {
    for is_drill in [true, false] {
        let source = Source::start(kind);
        source.back_up();
        source.damage();
        if is_drill {
            source.fails(&source.drill(), "SEMPRE-0072");
        } else {
            let target = source.cluster.shared_dir("restored").join("copy");
            source.fails(&format!("restore SOURCE --target {}", target.display()), "SEMPRE-0072");
            source.until_warning(RepositoryDamaged, "repository main is damaged");
        }
        source.back_up();
        source.ok(&source.drill());
    }
}

#[test]
fn base_backup_avoids_damage_that_was_not_verified() {
    backup_avoids_damage_that_only_a_drill_or_a_restore_has_found("backups");
}

#[test]
fn file_backup_avoids_damage_that_was_not_verified() {
    backup_avoids_damage_that_only_a_drill_or_a_restore_has_found("files");
}

#[test]
fn image_backup_avoids_damage_that_was_not_verified() {
    backup_avoids_damage_that_only_a_drill_or_a_restore_has_found("images");
}

#[test]
fn verification_names_a_newest_backup_that_has_disappeared() {
    for kind in ["files", "images"] {
        let source = Source::start(kind);
        let id = source.back_up();
        fs::remove_dir_all(source.repository.join(kind)).unwrap();
        let (exit, _, error) = source.run("backup verify");
        assert!(exit == 1 && error.contains(&id), "{error}");
        source.until_warning(RepositoryDamaged, "no longer exists");

        // Neither pruning nor a failed backup hides the loss.
        source.ok("backup prune --yes");
        let (directory, away) =
            (source.file.parent().unwrap(), source.cluster.folder.path().join("away"));
        fs::rename(directory, &away).unwrap();
        source.fails("backup run SOURCE", "SEMPRE-0073");
        let (exit, _, error) = source.run("backup verify");
        assert!(exit == 1 && error.contains(&id) && error.contains("are missing"), "{error}");
        fs::rename(away, directory).unwrap();

        source.back_up();
        source.ok("backup verify");
    }
}

#[test]
fn unusable_path_is_refused_or_named_when_it_is_added() {
    let source = Source::start("files");
    let add = |kind, name: &str| {
        let path = source.file.with_file_name(name);
        source.run(&format!("backup {kind} add y --member m1 --path {}", path.display()))
    };
    for (kind, name, exit, text) in [
        ("files", "*.txt", 3, "not a pattern"),
        ("images", "", 3, "is a directory"),
        ("files", "later", 0, "backups will fail"),
    ] {
        let (code, _, error) = add(kind, name);
        assert!(code == exit && error.contains(text), "{code}: {error}");
    }
}

#[test]
fn path_is_checked_on_its_own_member() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    let add = ["backup", "images", "add", "disk", "--member", "m2", "--path", "/"];
    cluster.exits("m1", &add, 3, "is a directory");
}

#[test]
fn latest_snapshot_is_restored_after_the_clock_went_back() {
    let clock = Preload::fake_clock("+0", "FAKETIME_NO_CACHE=1");
    let spec = Spec { binary: Some(clock.binary()), ..data("m1") };
    let source = Source::start_as("files", spec);
    source.back_up();
    clock.set_clock("-50min");
    let latest = source.back_up();
    let target = source.cluster.folder.path().join("copy");
    let restored = source.json(&format!("restore SOURCE --target {}", target.display()));
    assert_eq!(restored["snapshot"]["id"], latest);
}

#[test]
fn file_set_has_all_safeguards() {
    run("files");
}
