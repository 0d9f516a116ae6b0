//! One pass through the features, for the quick tier.

use super::{ADD_COPY, COPY, Machine};

#[test]
fn machine_is_backed_up_on_schedule_and_restored_from_its_copy_alone() {
    let mut machine = Machine::protected("");
    machine.sh(ADD_COPY);
    machine.sh("refused 'never fires' config set backup_schedule='0 2 30 2 *'
        refused 'time zone' config set schedule_time_zone=Mars/Olympus
        sempre config set backup_schedule='*/3 * * * * *' schedule_time_zone=Asia/Kolkata
        sempre backup copy --from main --to off --every 1s");
    machine.until("the files and the image have two copies", |it| {
        (0..2).all(|n| it["protected"][n]["copies"][1]["repository"] == "off")
    });
    machine
        .sh("sempre config set backup_schedule=; sempre backup copy --from main --to off --stop");
    machine.until("no backup is due", |it| {
        ["files", "images"].iter().all(|kind| it["repositories"][0][kind][0]["order"].is_null())
    });
    machine.cluster.until("the jobs have ended", |_| machine.workers().is_empty().then_some(()));
    machine.sh(
        "cp src/data old; date -u +%FT%T.%3NZ >time; fill 200K; touch src/other; sempre backup run",
    );
    machine.sh(COPY);
    assert_eq!(machine.json("backup copy --from main --to off")["objects"], 0);
    assert_eq!(
        machine.json("backup files versions set $PWD/src/data")["versions"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    let shown = machine
        .sh("sempre status; sempre events; sempre backup list; sempre doctor || true")
        .to_lowercase();
    assert!(
        !["primary", "voter", "witness", "standby", "quorum"]
            .iter()
            .any(|word| shown.contains(word)),
        "{shown}"
    );

    machine.cluster.stop("m1");
    let log = machine.cluster.member("m1").log();
    assert!(!log.contains("panicked") && !log.contains("a step failed"), "{log}");
    machine.sh("rm -r a ../m1 $CONFIG
        same --repository-file off.key
        sempre backup files ls set --repository-file off.key | grep src/other
        one() { sempre restore --repository-file off.key --files set --path $PWD/src/data \"$@\"; }
        one --target earlier --to-time $(cat time)
        cmp old earlier$PWD/src/data
        one --target latest
        test $(find latest -type f) = latest$PWD/src/data");
}

#[test]
fn restore_over_existing_files_writes_only_what_differs() {
    super::overwrite::only_what_differs_is_written(&Machine::protected(""));
}
