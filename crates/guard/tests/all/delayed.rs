//! A guard that gets no CPU time at the deadline, as on a busy machine.

use crate::common::{BRIEF, Home, WITHIN, alive, descendants, until, wait};
use nix::{errno::Errno, libc, sys::wait::waitpid, unistd::Pid};
use sempre_guard::{GuardClient, Lease, SOCKET_NAME, boot_now};
use sempre_model::Generation;
use std::{os::unix::net::UnixStream, process::Child, ptr::null_mut};

fn ptrace(request: libc::c_uint, pid: i32) -> nix::Result<()> {
    // SAFETY: the requests of this file read and write no memory.
    Errno::result(unsafe { libc::ptrace(request, pid, null_mut::<u8>(), null_mut::<u8>()) })
        .map(drop)
}

/// Starts a database with a lease, and suspends its guard until every process of the database is
/// dead. Returns the supervisor, the client and the guard's process ID.
async fn suspend_past_the_deadline(home: &Home) -> (Child, GuardClient, i32) {
    // Many systems let a process trace only its descendants.
    let supervisor = home.command(home.binary().program).arg(home.path()).spawn().unwrap();
    let socket = home.path().join(SOCKET_NAME);
    until("the guard listens", || UnixStream::connect(&socket).is_ok()).await;
    let client = home.client().await;
    let script = home.shell("setsid sleep 1000 & exec sleep 1000");
    let guard = client.start(script, WITHIN).await.unwrap().guard_pid;
    until("the database has forked", || descendants(guard).len() == 2).await;
    let database = descendants(guard);

    ptrace(libc::PTRACE_SEIZE, guard).unwrap();
    let deadline = boot_now().after(BRIEF);
    client.arm(Lease { generation: Generation(1), deadline }, WITHIN).await.unwrap();
    ptrace(libc::PTRACE_INTERRUPT, guard).unwrap();
    waitpid(Pid::from_raw(guard), None).unwrap();
    until("the supervisor kills the database", || !database.iter().any(|pid| alive(*pid))).await;
    (supervisor, client, guard)
}

#[tokio::test]
async fn delayed_guard_survives_and_reports_the_expired_lease() {
    let home = Home::new();
    let (mut supervisor, client, guard) = suspend_past_the_deadline(&home).await;
    ptrace(libc::PTRACE_DETACH, guard).expect("the guard was killed");

    let status = wait(&client, |s| s.nothing_runs()).await;
    assert_eq!(status.guard_pid, guard);
    assert!(status.last_exit.unwrap().by_lease);

    // The supervisor leaves the next database alone.
    client.start(home.shell("sleep 0.2; exit 7"), WITHIN).await.unwrap();
    assert_eq!(wait(&client, |s| s.nothing_runs()).await.last_exit.unwrap().code, Some(7));
    client.quit(false, WITHIN).await.unwrap();
    assert!(supervisor.wait().unwrap().success());
}

#[tokio::test]
async fn guard_that_never_continues_is_killed() {
    let home = Home::new();
    let (mut supervisor, client, guard) = suspend_past_the_deadline(&home).await;
    wait(&client, |s| !s.connected).await;
    // The supervisor can reap the guard only after its tracer has.
    waitpid(Pid::from_raw(guard), None).unwrap();
    assert!(!supervisor.wait().unwrap().success());
    assert!(home.log().contains("the guard did not react"), "{}", home.log());
}
