//! Wall-clock jumps. Leases, elections and failover do not depend on the wall clock.

use crate::{
    bad_input::rig::{self, Member},
    common::{
        cluster::{Spec, data},
        sempre,
    },
};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

/// The path of libfaketime, which changes the wall clock of a running process.
fn faketime() -> Option<PathBuf> {
    let below =
        ["/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib", "/usr/lib64"];
    let found = below.iter().map(|dir| Path::new(dir).join("faketime/libfaketimeMT.so.1"));
    found.into_iter().find(|path| path.exists())
}

#[test]
#[ignore = "needs root: `make test` installs libfaketime for it"]
fn wall_clock_jumps_do_not_affect_the_cluster() {
    let library = faketime().expect("libfaketime (Debian's package faketime)");
    let folder = rig::folder();
    let jump = folder.path().join("jump");
    fs::write(&jump, "+0").unwrap();
    let set = |jump_to: &str| {
        let next = jump.with_extension("next");
        fs::write(&next, jump_to).unwrap();
        fs::rename(next, &jump).unwrap();
    };
    let wrapper = folder.path().join("sempre");
    let script = format!(
        "#!/bin/sh\nexport LD_PRELOAD={library:?} FAKETIME_TIMESTAMP_FILE={jump:?}\n\
         export FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1\nexec {:?} \"$@\"\n",
        sempre().get_program()
    );
    fs::write(&wrapper, script).unwrap();
    fs::set_permissions(&wrapper, PermissionsExt::from_mode(0o755)).unwrap();
    let member = Member::with(Spec { binary: Some(wrapper), ..data("m1") }).serving(&[]);
    member.open();
    member.sql("create table kept (i int); insert into kept values (42)");
    let before = member.status().unwrap();
    let database = |status: &serde_json::Value| status["members"][0]["database"]["pid"].clone();

    for (number, jump_to) in ["+40d", "-50min", "+3h", "+0"].into_iter().enumerate() {
        set(jump_to);
        // Consensus, writes and lease renewals continue after the jump.
        let key = format!("postgresql.work_mem={}MB", number + 5);
        member.sempre(&["config", "set", &key]).ok();
        member.sql("insert into kept values (1)");
        let status = member.until("it serves", |status| status["writable"] == true);
        assert_eq!(status["generation"], before["generation"], "{jump_to}");
        assert_eq!(database(&status), database(&before), "{jump_to}");
    }
    // A scheduled switchover waits, and clock jumps start it at most once.
    member.sempre(&["switchover", "--at", "2999-01-01T00:00:00Z", "--yes"]).ok();
    set("-40min");
    member.until_warning(&["switchover", "2999"]);
    member.sempre(&["switchover", "--cancel", "--yes"]).ok();
    assert_eq!(member.status().unwrap()["generation"], before["generation"]);
    assert_eq!(member.sql("select count(*) from kept"), "5");
}
