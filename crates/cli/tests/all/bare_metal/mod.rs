//! Debian in a QEMU guest is backed up, loses its disks, and is restored from its rescue image. Each
//! test takes a long time under emulation, so no shard has one.

use crate::common::succeeds;
use std::process::Command;

fn steps(words: &[&str]) {
    let dir = tempfile::Builder::new().prefix("sempre-guest").tempdir_in("/var/tmp").unwrap();
    let mut script =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/bare_metal/steps.sh"));
    println!(
        "{}",
        succeeds(script.args(words).env("SEMPRE", crate::common::binary()).current_dir(&dir))
    );
}

#[test]
#[ignore = "needs root and an emulated Debian"]
fn bios_system_is_restored_by_questions_onto_a_smaller_disk() {
    steps(&["bios", "install", "protect", "image", "rescue", "verify"]);
}

#[test]
#[ignore = "needs root and an emulated Debian"]
fn uefi_system_with_raid_luks_and_lvm_is_restored_unattended() {
    steps(&["uefi", "install", "protect", "image", "rescue_unattended", "verify"]);
}

#[test]
#[ignore = "needs root and an emulated Debian"]
fn drill_boots_an_encrypted_system_and_keeps_its_guest() {
    steps(&["uefi", "install", "protect", "image", "drill"]);
}

#[test]
#[ignore = "needs root and an emulated Debian"]
fn scheduled_drill_boots_a_system_without_privileges() {
    steps(&["bios", "install", "protect", "scheduled_drill"]);
}
