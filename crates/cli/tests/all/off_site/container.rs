//! The loss of a whole machine, with systemd and without any database package.

use crate::first_use::machines::Machines;

/// Prints the contents and the metadata of what is backed up below the working directory.
const DIGEST: &str = "find etc home -printf '%p %y %m %U %G %T@ %l\\n' | sort
    find etc home srv/disk.img -type f -exec sha256sum {} + | sort";

#[test]
#[ignore = "needs root and a container: scripts/container.sh makes it"]
fn lost_machine_is_restored_on_a_new_one_from_a_repository_server() {
    let mut all = Machines::boot();
    for machine in &all.0 {
        machine.ok(
            "DEBIAN_FRONTEND=noninteractive apt-get purge -y 'postgresql*' libpq5; userdel postgres
            apt install /packages/sempre_*.deb",
        );
    }
    all.0[0].ok("sempre setup --yes --engine none --serve /srv/backups");
    let token = all.0[0].ok("sempre backup machines add web1");
    let mut lost = all.0.pop().unwrap();
    lost.ok(&format!(
        "useradd -m owner; chmod 700 /home/owner
        runuser -u owner -- sh -c 'umask 077; date >/home/owner/private'
        mkfs.ext4 -qd /usr/share/doc /srv/disk.img 128M
        sempre setup --yes --engine none --files /etc,/home --backup-dir /mnt/backup
        sempre backup images add disk --path /srv/disk.img
        echo {token} >/root/token
        sempre backup init offsite --copy-of main --server-token /root/token"
    ));
    lost.reboot();
    // A request is refused while a scheduled backup runs.
    crate::common::until("the scheduled backups have ended", || {
        let status: serde_json::Value =
            serde_json::from_str(&lost.sh("sempre --json status").1).ok()?;
        let sources = ["files", "images"].map(|kind| &status["repositories"][0][kind][0]);
        sources.iter().all(|it| it["order"].is_null() && !it["ended"].is_null()).then_some(())
    });
    lost.ok("sempre backup run; sempre backup copy --from main --to offsite
        sempre drill restore --files system --repository offsite; sempre doctor");
    assert_eq!(lost.ok("sempre status").matches("2 copies").count(), 2);
    let (key, before) = (
        lost.ok("sempre --json backup key --repository offsite"),
        lost.ok(&format!("cd /; {DIGEST}")),
    );
    drop(lost);

    all.0[1].ok(&format!("echo '{key}' >/root/key
        sempre restore --repository-file /root/key --files system --target /restored; mkdir /restored/srv
        sempre restore --repository-file /root/key --images disk --target /restored/srv/disk.img"));
    assert!(before.contains("etc/shadow") && before.contains("owner/private"));
    assert_eq!(all.0[1].ok(&format!("cd /restored; {DIGEST}")), before);
}
