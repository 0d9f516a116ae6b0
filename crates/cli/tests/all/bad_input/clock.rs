//! Wall-clock jumps. Leases, elections and failover do not depend on the wall clock.

use crate::{
    bad_input::rig::Member,
    common::{
        cluster::{Spec, data},
        preload::Preload,
    },
};

#[test]
#[ignore = "needs root: `make test` installs libfaketime for it"]
fn wall_clock_jumps_do_not_affect_the_cluster() {
    let clock = Preload::fake_clock("+0", "FAKETIME_NO_CACHE=1");
    let member = Member::with(Spec { binary: Some(clock.binary()), ..data("m1") }).serving(&[]);
    member.open();
    member.sql("create table kept (i int); insert into kept values (42)");
    let before = member.status().unwrap();
    let database = |status: &serde_json::Value| status["members"][0]["database"]["pid"].clone();

    for (number, jump_to) in ["+40d", "-50min", "+3h", "+0"].into_iter().enumerate() {
        clock.set_clock(jump_to);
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
    clock.set_clock("-40min");
    member.until_warning(&["switchover", "2999"]);
    member.sempre(&["switchover", "--cancel", "--yes"]).ok();
    assert_eq!(member.status().unwrap()["generation"], before["generation"]);
    assert_eq!(member.sql("select count(*) from kept"), "5");
}
