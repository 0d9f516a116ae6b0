//! Data directories whose agent was killed while it replaced them.

use super::V0_4_0_FINAL;
use crate::upgrade::released::{V0_2_0, V0_4_0};
use sempre_fs_util::old_data;
use sempre_mysql::{Flavour, MarkerFile};
use sempre_postgres::{
    DataDir, Foreign, Installation, Instance, Layout,
    upgrade::{Upgrade, upgrade_positions},
};
use sempre_test_support::{
    identity::member,
    released::{assert_round_trip, read_json},
};
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};
use tempfile::TempDir;

/// The server of a member directory. It is never started, so it needs no binaries.
fn postgresql(root: &Path, major: u32) -> Instance {
    Instance {
        installation: Installation { major, bin_dir: root.join("bin") },
        layout: Layout {
            data_dir: root.join("data"),
            config_dir: root.join("postgres"),
            run_dir: root.join("run"),
            salvage_dir: root.join("salvage"),
            log_file: root.join("log"),
            tls_dir: root.join("tls"),
        },
        base: Default::default(),
        port: 0,
        listen_addresses: Vec::new(),
        socket_dirs: Vec::new(),
        me: member("m1"),
    }
}

#[test]
fn partly_replaced_data_of_0_2_0_is_not_taken_for_a_database() {
    let unpacked = V0_2_0.unpack(&["interrupted"]);
    let inspect = |name| postgresql(&unpacked.path().join(name), 15).inspect();
    for name in ["rewind", "restore"] {
        assert_eq!(inspect(name), DataDir::Foreign(Foreign::Unfinished), "{name}");
    }
    for name in ["removal", "clone"] {
        assert_eq!(inspect(name), DataDir::Empty, "{name}");
    }
}

#[test]
fn markers_of_0_2_0_lead_to_the_tablespace_and_the_wal_disk() {
    let unpacked = V0_2_0.unpack(&["interrupted"]);
    for root in ["clone", "restore"].map(|name| unpacked.path().join(name)) {
        let marker = root.join("postgres/rewind-unfinished");
        let text = fs::read_to_string(&marker).unwrap();
        fs::write(&marker, text.replace("/srv/sempre", root.to_str().unwrap())).unwrap();
        let remains = root.join("space/PG_15_202209061");
        fs::create_dir_all(&remains).unwrap();

        let instance = postgresql(&root, 15);
        instance.claim_tablespaces(&[]).unwrap();
        assert!(!remains.exists());
        instance.link_wal().unwrap();
        assert_eq!(fs::read_link(root.join("data/pg_wal")).unwrap(), root.join("wal"));
    }
}

#[test]
fn old_data_of_0_4_0_are_found_and_released_with_their_tablespace() {
    let unpacked = V0_4_0.unpack(&["interrupted"]);
    let root = unpacked.path().join("reinit");
    let list = root.join("m2/data.sempre-old/kept");
    let text = fs::read_to_string(&list).unwrap();
    fs::write(&list, text.replace("/srv/sempre", root.to_str().unwrap())).unwrap();

    let data = root.join("m2/data");
    let kept = ["m2/data.sempre-old/data", "disk/space.sempre-old"].map(|path| root.join(path));
    assert_eq!(old_data::locations(&data), kept);
    assert!(kept.iter().all(|path| path.exists()));
    old_data::release(&data, || true).unwrap();
    assert!(!kept.iter().any(|path| path.exists()));
}

/// Unpacks a member whose agent was killed while its old data had this list.
fn unpack_old_data(list: &str) -> (TempDir, PathBuf) {
    let unpacked = V0_4_0_FINAL.unpack(&["interrupted"]);
    let root = unpacked.path().join(list);
    let file = root.join("m2/data.sempre-old").join(list);
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("/srv/sempre", root.to_str().unwrap())).unwrap();
    (unpacked, root)
}

#[test]
fn interrupted_move_of_old_data_of_0_4_0_is_completed() {
    let (_unpacked, root) = unpack_old_data("moving");
    let (data, entry) = (root.join("m2/data"), "archive_status");
    let kept = ["m2/data.sempre-old/data", "disk/wal.sempre-old"].map(|path| root.join(path));
    // An earlier kill would have left this entry in its place.
    fs::rename(kept[1].join(entry), root.join("disk/wal").join(entry)).unwrap();

    old_data::move_aside(&data).unwrap();
    assert_eq!(old_data::locations(&data), kept);
    assert!(kept[0].join("PG_VERSION").exists() && kept[1].join(entry).exists());
    assert!(!root.join("disk/wal").join(entry).exists());
}

#[test]
fn interrupted_removal_of_old_data_of_0_4_0_is_completed() {
    let (_unpacked, root) = unpack_old_data("removing");
    let data = root.join("m2/data");
    let remains = ["m2/data.sempre-old", "disk/wal.sempre-old"].map(|path| root.join(path));
    assert!(remains.iter().all(|path| path.exists()) && old_data::locations(&data).is_empty());

    old_data::release(&data, || false).unwrap();
    assert!(!remains.iter().any(|path| path.exists()));
    assert!(root.join("disk/wal/archive_status").exists());
}

#[test]
fn permanent_tablespace_of_0_4_0_must_have_its_files() {
    let unpacked = V0_4_0.unpack(&["left"]);
    let root = unpacked.path().join("left");
    let (links, space) = (root.join("data/pg_tblspc"), root.join("space"));
    fs::create_dir_all(&links).unwrap();
    fs::create_dir(&space).unwrap();
    symlink(&space, links.join("16384")).unwrap();

    let instance = postgresql(&root, 15);
    let error = instance.refuse_missing_tablespace().unwrap_err().to_string();
    assert!(error.contains("its files are missing"), "{error}");
    fs::create_dir(space.join("PG_15_202209061")).unwrap();
    instance.refuse_missing_tablespace().unwrap();
}

#[tokio::test]
async fn major_upgrade_of_0_2_0_is_installed_or_undone() {
    for (major, control) in
        [(17, "data.sempre-upgrade/new/global/pg_control"), (15, "data/global/pg_control.old")]
    {
        let unpacked = V0_2_0.unpack(&["interrupted"]);
        let root = unpacked.path().join("upgrade");
        let read = |path| fs::read(root.join(path)).unwrap();
        let control = read(control);
        let upgrade = Upgrade::new(&postgresql(&root, 15), postgresql(&root, 17).installation);
        assert!(upgrade.has_work());
        if major == 17 {
            upgrade.install().unwrap();
            let history = String::from_utf8(read("data/pg_wal/00000002.history")).unwrap();
            assert_eq!(upgrade_positions(&history), ["0/1022AF0".parse().unwrap()]);
        } else {
            upgrade.undo().await.unwrap();
        }
        upgrade.discard().await.unwrap();
        assert!(!root.join("data.sempre-upgrade").exists());
        assert_eq!(read("data/PG_VERSION"), format!("{major}\n").as_bytes());
        assert!(read("data/global/pg_control") == control);
    }
}

#[tokio::test]
async fn galera_restore_of_0_2_0_has_no_position_until_it_is_in_a_group() {
    let unpacked = V0_2_0.unpack(&["interrupted"]);
    let root = unpacked.path().join("galera-restore");
    assert_round_trip::<MarkerFile>(&read_json(&root.join("data/sempre.json")));
    let instance = sempre_mysql::Instance {
        installation: sempre_mysql::Installation::absent(Flavour::Mariadb),
        layout: sempre_mysql::Layout {
            data_dir: root.join("data"),
            config_dir: root.join("mariadb"),
            run_dir: root.join("run"),
            salvage_dir: root.join("salvage"),
            log_file: root.join("log"),
            tls_dir: root.join("tls"),
        },
        port: 0,
        listen_addresses: Vec::new(),
        me: member("m1"),
        node: 1,
        shared: Default::default(),
    };
    let position = "uuid: a253d4e1-03ba-11f2-93fd-96301028690b\nseqno: 7\n";
    fs::write(root.join("data/grastate.dat"), position).unwrap();
    assert!(instance.stand().await.unwrap().is_none());
    instance.mark_in_group().unwrap();
    assert_eq!(instance.stand().await.unwrap().unwrap().last, 7);
}
