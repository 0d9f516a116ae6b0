//! Tests of the session tracker.

mod conversations;
mod lost;

use crate::bodies::{
    self,
    script::{message, pieces, run},
};
use sempre_wire::pg::track::{
    Full, Hints, InFlightOutcome, Originator, PENDING_MAX, ResponseContent, Settled, Tracker,
};
use sempre_wire::pg::{Scanner, Side};

fn after(script: &str) -> Tracker {
    let mut tracker = Tracker::new();
    run(&mut tracker, script);
    tracker
}

#[test]
fn responses_to_proxy_queries_are_attributed_to_proxy() {
    let mut tracker = Tracker::new();
    run(&mut tracker, ">Q:begin | <C:BEGIN | <Z:T | }B::xid | }E: | >Q:commit");
    let mut seen = Vec::new();
    for step in ["<2", "<D!:7", "<N:x", "<A", "<C:SELECT 1", "<C:COMMIT", "<N:sync", "<Z:I"] {
        pieces(Side::Backend, &message(step), |piece| seen.push(tracker.heard(&piece).originator));
    }
    use Originator::{Client, Proxy};
    let parts = vec![Proxy; seen.len() - 7];
    let want = [vec![Proxy], parts, vec![Proxy, Client, Proxy, Client, Client, Client]].concat();
    assert_eq!(seen, want);
    pieces(Side::Backend, &message("<N:sync"), |piece| {
        assert_eq!(tracker.heard(&piece).what, ResponseContent::CancelledSyncWait);
    });
    // A half-answered proxy query does not put the client's work in doubt.
    let mut tracker = after("}P:ours:x | }B::ours | }E: | }S | <1 | <2 | <C:SELECT 1");
    assert_eq!(tracker.outlook(), InFlightOutcome::Quiet);
    let mut out = Vec::new();
    let lost = sempre_wire::pg::ErrorResponse::error("40001", "lost", "", "");
    tracker.settle(Settled::Failed(&lost), &mut out).unwrap();
    assert!(out.is_empty() && !tracker.is_synthesizing());
}

#[test]
fn server_messages_are_interpreted() {
    let mut tracker = Tracker::new();
    run(&mut tracker, ">Q:update");
    let mut seen = Vec::new();
    for step in ["<N:sync", "<C:UPDATE 2", "<E", "<Z:I", "<S:a:b", "<FATAL:57P01"] {
        pieces(Side::Backend, &message(step), |piece| {
            seen.push(match tracker.heard(&piece).what {
                ResponseContent::Error { fields, fatal } => {
                    format!("{} {fatal}", String::from_utf8_lossy(fields.code()))
                }
                ResponseContent::Complete { tag, .. } => String::from_utf8_lossy(tag).into_owned(),
                ResponseContent::Setting(body) => format!("{body:?}"),
                what => format!("{what:?}"),
            });
        });
    }
    assert_eq!(
        seen,
        [
            "CancelledSyncWait",
            "UPDATE 2",
            "22012 false",
            "Ready(Idle)",
            "[97, 0, 98, 0]",
            "57P01 true"
        ]
    );
}

#[test]
fn hints_report_possible_state_changes() {
    for (script, want) in [
        (">Q:select 1 | <C:SELECT 1 | <Z:I", Hints::NONE),
        (">Q:update t set a = 1 | <C:UPDATE 1 | <Z:I", Hints::NONE),
        (">Q:set a = 1 | <C:SET | <Z:I", Hints::SETTINGS),
        (">Q:set a = 1 | <Z:I", Hints::SETTINGS),
        (">P:s:set a = 1 | >S | <1 | <Z:I", Hints::NONE),
        (">P:s:set a = 1 | >B:p:s | >E:p | >S | <1 | <2 | <C:SET | <Z:I", Hints::SETTINGS),
        (
            ">P:s:select set_config() | >B:p:s | >E:p | >S | <1 | <2 | <C:SELECT 1 | <Z:I",
            Hints::SETTINGS,
        ),
        (">P!:s:listen a | >B!:p:s | >E:p | >S | <1 | <2 | <C:x | <Z:I", Hints::LISTENING),
        (">B::nobody-knows | >E: | >S | <2 | <C:SELECT 1 | <Z:I", Hints::STATE),
        (">Q!:reset all | <C:x | <Z:I", Hints::SETTINGS),
        (">Q:select 1 | <S:TimeZone:UTC | <C:SELECT 1 | <Z:I", Hints::SETTINGS),
        (">Q:prepare p as select pg_advisory_lock(1) | <C:PREPARE | <Z:I", Hints::PREPARED),
        ("}Q:set a = 1 | <S:a:1 | <C:SET | <Z:I", Hints::NONE),
        (">F | <V | <Z:I", Hints::ANYTHING),
        (">Q:discard all | <C:DISCARD ALL | <Z:I", Hints::STATE),
    ] {
        let got = after(script).take_hints();
        assert!(got.any(want) || want.is_empty(), "{script}: {got:?}");
        assert_eq!(got.any(Hints::STATE), !want.is_empty(), "{script}: {got:?}");
    }
    // EXECUTE has the effects of the prepared statement.
    let mut tracker = after(">Q:prepare p as select pg_advisory_lock(1) | <C:PREPARE | <Z:I");
    tracker.take_hints();
    run(&mut tracker, ">Q:execute p | <C:SELECT 1 | <Z:I");
    assert!(tracker.take_hints().any(Hints::ADVISORY));
}

/// The caller decides whether and when to query the function's effects.
#[test]
fn function_call_is_hinted_after_it_runs() {
    for (script, want) in [
        (">Q:select take_it() | <C:SELECT 1 | <Z:I", true),
        (">Q!:select take_it() | <C:SELECT 1 | <Z:I", true),
        (">P:s:select take_it() | >S | <1 | <Z:I", false),
        (">P:s:select take_it() | >B:p:s | >E:p | >S | <1 | <2 | <C:SELECT 1 | <Z:I", true),
        (">Q:select count(*) from t | <C:SELECT 1 | <Z:I", false),
    ] {
        let got = after(script).take_hints();
        assert_eq!(got.any(Hints::CALLS), want, "{script}: {got:?}");
        assert!(!got.any(Hints::STATE), "{script}: {got:?}");
    }
}

#[test]
fn write_is_remembered_until_the_transaction_has_ended() {
    let mut tracker = after(">Q:begin | <C:BEGIN | <Z:T | >Q:insert | <C:INSERT 0 1 | <Z:T");
    assert!(tracker.wrote());
    run(&mut tracker, ">Q:rollback to a | <C:ROLLBACK | <Z:T | >Q:commit | <C:COMMIT");
    assert!(tracker.wrote());
    run(&mut tracker, "<Z:I");
    assert!(!tracker.wrote());

    // AND CHAIN: the next transaction has not written.
    let mut tracker = after(">Q:begin | <C:BEGIN | <Z:T | >Q:insert | <C:INSERT 0 1 | <Z:T");
    run(&mut tracker, ">Q:commit and chain | <C:COMMIT | <Z:T");
    assert!(!tracker.wrote());

    assert!(after(">Q:begin | <C:BEGIN | <Z:T | }Q:select | >Q:commit").commit_in_flight());
}

#[test]
fn prepared_statements_are_recorded_once_confirmed() {
    let names = |tracker: &Tracker| {
        let mut names: Vec<_> = tracker
            .statements()
            .iter()
            .map(|(name, _)| String::from_utf8(name.to_vec()).unwrap())
            .collect();
        names.sort();
        names.join(",")
    };
    for (script, want) in [
        (">P:a:x | >S", ""),
        (">P:a:x | >S | <1", "a"),
        (">P:a:x | >P:b:bad | >P:c:y | >S | <1 | <E | <Z:I", "a"),
        (">P:a:x | >S | <1 | <Z:I | >CS:a | >S", "a"),
        (">P:a:x | >S | <1 | <Z:I | >CS:a | >S | <3", ""),
        (">P:a:x | >S | <1 | <Z:I | >CS:a | >P:a:y | >S | <3 | <1 | <Z:I", "a"),
        (">P:a:x | >S | <1 | <Z:I | >P:a:y | >S | <E | <Z:I", "a"),
        (">P::x | >S | <1 | <Z:I", ""),
        (">P::x | >S | <1 | <Z:I | >Q:select | <Z:I", ""),
        (">P:a:x | >S | <1 | <Z:I | >Q:deallocate all | <C:DEALLOCATE ALL | <Z:I", ""),
        ("}P:ours:x | }S | <1 | <Z:I", ""),
        (">P!:long:x | >S | <1 | <Z:I", "long"),
    ] {
        let tracker = after(script);
        assert_eq!(names(&tracker), want, "{script}");
        assert!(!tracker.is_desynchronized(), "{script}");
        for (name, prepared) in tracker.statements().iter() {
            assert_eq!(prepared.raw().unwrap()[0], b'P', "{name:?}");
        }
    }
    // The unnamed one counts as well, by its message.
    let tracker = after(">P::x | >S | <1 | <Z:I | >P::y | >S | <1 | <Z:I");
    assert_eq!(tracker.statements().get(b"").unwrap().raw(), Some(&message(">P::y")[..]));
    let tracker = after(">P:a:x | >S | <1 | <Z:I | >CS:a | >P:a:y | >S | <3 | <1 | <Z:I");
    assert_eq!(tracker.statements().get(b"a").unwrap().raw(), Some(&message(">P:a:y")[..]));
    assert!(!tracker.statements().incomplete());
}

#[test]
fn statement_lookup_accounts_for_pending_responses() {
    // The Parse that is found, and whether that depends on responses to an earlier cycle.
    for (script, want, open) in [
        ("", None, false),
        (">P:a:x", Some(">P:a:x"), false),
        (">P:a:x | >S", Some(">P:a:x"), true),
        (">P:a:x | >S | <1 | <Z:I", Some(">P:a:x"), false),
        (">P:a:x | >S | <1 | <Z:I | >CS:a", None, false),
        (">P:a:x | >S | <1 | <Z:I | >CS:a | >P:a:y", Some(">P:a:y"), false),
        (">P:a:x | >S | <1 | <Z:I | >CS:a | >P:a:y | >S", Some(">P:a:y"), true),
        (">P:a:x | >S | <1 | <Z:I | >E: | >CS:a | >P:a:y | >S | <E | <Z:I", Some(">P:a:x"), false),
        (">P:a:x | >S | <1 | <Z:I | >Q:discard all", Some(">P:a:x"), true),
    ] {
        let tracker = after(script);
        let found = tracker.statement(b"a").map(|found| found.raw().unwrap().to_vec());
        assert_eq!(found, want.map(message), "{script}");
        assert_eq!(tracker.statement_is_open(b"a"), open, "{script}");
    }
    // A discarded Parse keeps the unnamed statement, and a failed one destroys it.
    let tracker = after(">P::x | >S | <1 | <Z:I | >E: | >P::y | >S | <E | <Z:I");
    assert_eq!(tracker.statements().get(b"").unwrap().raw(), Some(&message(">P::x")[..]));
    let tracker = after(">P::x | >S | <1 | <Z:I | >P::y | >S | <E | <Z:I");
    assert!(tracker.statements().get(b"").is_none());
}

#[test]
fn statements_beyond_limits_prevent_migration() {
    let mut tracker = Tracker::new();
    let text = "x".repeat(600_000);
    for number in 0..20 {
        run(&mut tracker, &format!(">P:s{number}:{text} | >S | <1 | <Z:I"));
    }
    assert!(tracker.statements().incomplete());
    let kept: usize = tracker.statements().iter().filter_map(|(_, s)| Some(s.raw()?.len())).sum();
    assert!((7_000_000..=8 << 20).contains(&kept), "{kept}");
    run(&mut tracker, ">Q:discard all | <C:DISCARD ALL | <Z:I");
    assert!(!tracker.statements().incomplete());
    run(&mut tracker, &format!(">P:s:{} | >S | <1 | <Z:I", "x".repeat(2_000_000)));
    assert!(tracker.statements().incomplete());
    tracker.statements_mut().retain(|_| false);
    assert_eq!(tracker.statements().iter().count(), 0);
}

#[test]
fn tracker_reports_full_at_pending_limit() {
    let mut tracker = Tracker::new();
    let sync = message(">S");
    let piece = Scanner::new(Side::Frontend).next(&sync).unwrap().unwrap();
    for _ in 0..PENDING_MAX {
        tracker.sent(Originator::Client, &piece).unwrap();
    }
    assert!(!tracker.has_room(1));
    assert_eq!(tracker.sent(Originator::Client, &piece), Err(Full));
    run(&mut tracker, "<Z:I");
    assert!(tracker.has_room(1));
    tracker.sent(Originator::Client, &piece).unwrap();
}
