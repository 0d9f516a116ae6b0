//! A primary that does not answer because it lacks CPU time.

use crate::common::{
    cluster::{Cluster, data, query, signal},
    until,
};
use nix::{sys::signal::Signal, unistd::Pid};
use std::{fs, thread, time::Duration};

#[test]
fn overloaded_primary_is_not_taken_for_hung() {
    let sessions = 4 * thread::available_parallelism().unwrap().get() + 2;
    let cluster = Cluster::formed(vec![data("m1")], &["hang_ms=2s"]);
    cluster.ok(&["config", "set", &format!("parameters.max_connections={}", sessions + 100)]);
    cluster.until("a restart is pending", |cluster| {
        cluster.status()?["members"][0]["database"]["pending_restart"].get(0).map(drop)
    });
    cluster.ok(&["restart", "m1"]);
    let generation = cluster.primary_is("m1")["generation"].clone();
    let direct = cluster.member("m1").direct();
    let pids = |condition: &str| -> Vec<i32> {
        let list = format!(
            "select coalesce(string_agg(pid::text, ' '), '') from pg_stat_activity where {condition}"
        );
        query(&direct, &list).unwrap().split_whitespace().map(|pid| pid.parse().unwrap()).collect()
    };
    thread::scope(|scope| {
        for _ in 0..sessions {
            // A session that spins before its priority is lowered would starve the later logins.
            let spin = "do $$ declare began timestamptz; begin \
                while not exists (table w) and clock_timestamp() < now() + '120 s' \
                loop perform pg_sleep(0.5); end loop; began := clock_timestamp(); \
                while clock_timestamp() < began + '60 s' loop end loop; end $$";
            scope.spawn(|| query(&direct, spin));
        }
        let busy = until("the sessions are busy", || {
            Some(pids("query like 'do $$%'")).filter(|pids| pids.len() == sessions)
        });
        // They must not slow other tests down.
        for pid in &busy {
            let _ = fs::write(format!("/proc/{pid}/autogroup"), "19");
            // SAFETY: the call takes only integers.
            unsafe { nix::libc::setpriority(nix::libc::PRIO_PROCESS, *pid as u32, 19) };
        }
        query(&direct, "insert into w values (1)").unwrap();
        until("they spin", || {
            pids("query like 'do $$%' and wait_event is not null").is_empty().then_some(())
        });
        // Neither the agent's sessions nor a new login get an answer.
        let of_agent = pids(
            "backend_type = 'client backend' and query not like 'do $$%' and pid <> pg_backend_pid()",
        );
        query(&direct, "alter system set pre_auth_delay = 60").unwrap();
        signal(Pid::from_raw(cluster.postmaster("m1").unwrap()), Signal::SIGHUP);
        for pid in of_agent {
            let _ = sempre_test_support::process::signal(pid, Signal::SIGSTOP);
        }
        cluster.until_status_says("overloaded");
        thread::sleep(Duration::from_secs(5));
        assert_eq!(cluster.status().unwrap()["generation"], generation);

        fs::write(cluster.data_dir("m1").join("postgresql.auto.conf"), "").unwrap();
        busy.iter().for_each(|pid| signal(Pid::from_raw(*pid), Signal::SIGINT));
        cluster.until_status("the idle server counts as hung", |status| {
            status["generation"] != generation
        });
    });
    until("the restarted server answers", || query(&direct, "select 'x'").ok());
}
