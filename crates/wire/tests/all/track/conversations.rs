//! The tracker's state after each message sequence.

use super::after;
use sempre_wire::pg::track::Tracker;

fn status(tracker: &Tracker) -> String {
    let status = char::from(tracker.status().as_byte());
    let flags = [
        (tracker.is_idle(), " idle"),
        (tracker.in_block(), " block"),
        (tracker.is_skipping(), " skipping"),
        (tracker.is_desynchronized(), " out-of-step"),
    ];
    let flags: String = flags.iter().filter(|(is, _)| *is).map(|(_, name)| *name).collect();
    format!(
        "{status} {}{flags} {:?} {:?}",
        tracker.pending().len(),
        tracker.copy(),
        tracker.outlook()
    )
}

#[test]
fn each_message_sequence_gives_expected_state() {
    let mut wrong = Vec::new();
    for (script, want) in [
        ("", "I 0 idle None Quiet"),
        // Simple queries.
        (">Q:select 1", "I 1 None Autocommit"),
        (">Q:select 1 | <T | <D", "I 1 None Autocommit"),
        (">Q:select 1 | <T | <D | <C:SELECT 1", "I 1 None Answered"),
        (">Q:select 1 | <T | <D | <C:SELECT 1 | <Z:I", "I 0 idle None Quiet"),
        (">Q: | <I", "I 1 None Answered"),
        (">Q: | <I | <Z:I", "I 0 idle None Quiet"),
        (">Q:bad | <E | <Z:I", "I 0 idle None Quiet"),
        (">Q:bad | <E", "I 1 None Answered"),
        (">Q:set x = 1", "I 1 None RolledBack"),
        // A block.
        (">Q:begin", "I 1 None RolledBack"),
        (">Q:begin | <C:BEGIN | <Z:T", "T 0 block None RolledBack"),
        (">Q:begin | <C:BEGIN | <Z:T | >Q:insert", "T 1 block None RolledBack"),
        (">Q:begin | <C:BEGIN | <Z:T | >Q:commit", "T 1 block None Commit"),
        (">Q:begin | <C:BEGIN | <Z:T | >Q:commit | <C:COMMIT", "T 1 None Answered"),
        (">Q:begin | <C:BEGIN | <Z:T | >Q:commit | <C:COMMIT | <Z:I", "I 0 idle None Quiet"),
        (">Q:begin | <C:BEGIN | <Z:T | >Q:insert; commit", "T 1 block None Unknown"),
        (">Q:begin | <C:BEGIN | <Z:T | >Q:rollback", "T 1 block None RolledBack"),
        (">Q:begin | <C:BEGIN | <Z:T | >Q:bad | <E | <Z:E", "E 0 block None RolledBack"),
        (
            ">Q:begin | <C:BEGIN | <Z:T | >Q:bad | <E | <Z:E | >Q:commit",
            "E 1 block None RolledBack",
        ),
        (
            ">Q:begin | <C:BEGIN | <Z:T | >Q:rollback to a | <C:ROLLBACK | <Z:T",
            "T 0 block None RolledBack",
        ),
        // Savepoints, in one text: the block goes on.
        (
            ">Q:begin | <C:BEGIN | <Z:T | >Q:rollback to a; insert | <C:ROLLBACK",
            "T 1 block None RolledBack",
        ),
        // AND CHAIN.
        (">Q:begin | <C:BEGIN | <Z:T | >Q:commit and chain", "T 1 block None Commit"),
        (
            ">Q:begin | <C:BEGIN | <Z:T | >Q:commit and chain | <C:COMMIT | <Z:T",
            "T 0 block None RolledBack",
        ),
        (
            ">Q:begin | <C:BEGIN | <Z:T | >Q:rollback and chain | <C:ROLLBACK | <Z:T",
            "T 0 block None RolledBack",
        ),
        // Several statements in one text.
        (">Q:insert; insert", "I 1 None Autocommit"),
        (">Q:insert; insert | <C:INSERT 0 1", "I 1 None Autocommit"),
        (">Q:insert; insert | <C:INSERT 0 1 | <C:INSERT 0 1 | <Z:I", "I 0 idle None Quiet"),
        (">Q:begin; insert | <C:BEGIN", "I 1 block None RolledBack"),
        (">Q:begin; insert | <C:BEGIN | <C:INSERT 0 1 | <Z:T", "T 0 block None RolledBack"),
        (">Q:begin; insert; commit", "I 1 None Autocommit"),
        // Two-phase commit.
        (">Q:begin | <C:BEGIN | <Z:T | >Q:prepare transaction 'x'", "T 1 block None Unknown"),
        (
            ">Q:begin | <C:BEGIN | <Z:T | >Q:prepare transaction 'x' | <C:PREPARE TRANSACTION | <Z:I",
            "I 0 idle None Quiet",
        ),
        (">Q:commit prepared 'x'", "I 1 None Unknown"),
        (">Q:commit prepared 'x' | <C:COMMIT PREPARED | <Z:I", "I 0 idle None Quiet"),
        // Two blocks in flight.
        (
            ">Q:begin | <C:BEGIN | <Z:T | >Q:commit | >Q:begin | >Q:insert | >Q:commit",
            "T 4 block None Unknown",
        ),
        // What is not answered may have failed.
        (">Q:begin | >Q:insert", "I 2 None Autocommit"),
        (">Q:begin; bad | >Q:insert", "I 2 None Autocommit"),
        (">Q:rollback and chain | >Q:insert", "I 2 None Autocommit"),
        (">Q:begin | >Q:insert | >Q:commit", "I 3 None Unknown"),
        (">P::begin | >B:: | >E: | >P::insert | >B:: | >E: | >H", "I 6 None RolledBack"),
        (">P::begin | >B:: | >E: | >P::insert | >B:: | >E: | >S", "I 7 None RolledBack"),
        (">P::begin | >B:: | >E: | >S | >P::insert | >B:: | >E: | >S", "I 8 None Autocommit"),
        // Extended.
        (">P:: insert | >B:: | >DP: | >E: | >S", "I 5 None Autocommit"),
        (">P::insert | >B:: | >DP: | >E: | >S | <1 | <2 | <n", "I 2 None Autocommit"),
        (
            ">P::insert | >B:: | >DP: | >E: | >S | <1 | <2 | <n | <C:INSERT 0 1",
            "I 1 None Autocommit",
        ),
        (
            ">P::insert | >B:: | >DP: | >E: | >S | <1 | <2 | <n | <C:INSERT 0 1 | <Z:I",
            "I 0 idle None Quiet",
        ),
        (">P::insert | >B:: | >E: | >H", "I 3 None RolledBack"),
        (">P::insert | >B:: | >E: | >H | <1 | <2 | <C:INSERT 0 1", "I 0 None RolledBack"),
        (">P::vacuum | >B:: | >E: | >H", "I 3 None Autocommit"),
        (">P::select | >DS: | >S", "I 3 None RolledBack"),
        (">P::select | >DS: | >S | <1 | <t | <T | <Z:I", "I 0 idle None Quiet"),
        (">P::begin | >B:: | >E: | >S | <1 | <2 | <C:BEGIN", "I 1 block None RolledBack"),
        (">Q:begin | <C:BEGIN | <Z:T | >P::commit | >B:: | >E: | >S", "T 4 block None Commit"),
        (
            ">Q:begin | <C:BEGIN | <Z:T | >P::commit | >B:: | >E: | >S | <1 | <2 | <C:COMMIT",
            "T 1 None Answered",
        ),
        (
            ">Q:begin | <C:BEGIN | <Z:T | >P::insert | >B:: | >E: | >S | <1 | <2 | <C:INSERT 0 1",
            "T 1 block None RolledBack",
        ),
        (">P::x | >B:: | >E: | >S | <1 | <2 | <I | <Z:I", "I 0 idle None Quiet"),
        (">P::x | >B:: | >E: | >S | <1 | <2 | <T | <D | <s", "I 1 None Autocommit"),
        (">CS:a | >CP:b | >S | <3 | <3 | <Z:I", "I 0 idle None Quiet"),
        // An error skips to Sync, whatever is in between.
        (">P::bad | >B:: | >E: | >Q:select | >S | <E", "I 1 None Answered"),
        (">P::bad | >B:: | >E: | >Q:select | >S | <E | <Z:I", "I 0 idle None Quiet"),
        (">P::bad | >B:: | <E", "I 0 skipping None Answered"),
        (">P::bad | >B:: | <E | >E: | >P::x | >Q:insert", "I 0 skipping None Answered"),
        (">P::bad | >B:: | <E | >E: | >S", "I 1 None Answered"),
        (">P::bad | >B:: | <E | >E: | >S | <Z:I", "I 0 idle None Quiet"),
        (">P::a | >S | >P::b | >S | <E | <Z:I", "I 2 None RolledBack"),
        (">P::a | >S | >P::b | >S | <E | <Z:I | <1 | <Z:I", "I 0 idle None Quiet"),
        (">Q:begin | <C:BEGIN | <Z:T | >P::bad | >S | <E | <Z:E", "E 0 block None RolledBack"),
        // An error at Sync (a deferred constraint).
        (
            ">P::insert | >B:: | >E: | >S | <1 | <2 | <C:INSERT 0 1 | <E | <Z:I",
            "I 0 idle None Quiet",
        ),
        // Pipelined.
        (
            ">P::insert | >B:: | >E: | >S | >P::insert | >B:: | >E: | >S | <1 | <2 | <C:INSERT 0 1 | <Z:I | <1",
            "I 3 None Autocommit",
        ),
        (">Q:begin | >Q:insert | <C:BEGIN | <Z:T", "T 1 block None RolledBack"),
        // COPY.
        (">Q:copy t from stdin | <G", "I 1 In RolledBack"),
        (">Q:copy t from stdin | <G | >d:1 | >d!:2 | >c", "I 1 InEnded Autocommit"),
        (">Q:copy t from stdin | <G | >d:1 | >c | <C:COPY 1 | <Z:I", "I 0 idle None Quiet"),
        (">Q:copy t from stdin | <G | >d:1 | >f | <E | <Z:I", "I 0 idle None Quiet"),
        (">Q:copy t from stdin | <G | >d:1 | <E | <Z:I | >d:2 | >c", "I 0 idle None Quiet"),
        (">Q:copy t from stdin | <G | >d:1 | <E | >c | <Z:I | >Q:select", "I 1 None Autocommit"),
        (">Q:copy t from stdin | >d:1 | >c | <G | <C:COPY 1 | <Z:I", "I 0 idle None Quiet"),
        (">Q:copy bad from stdin | >d:1 | >c | <E | <Z:I", "I 0 idle None Quiet"),
        (
            ">Q:copy a from stdin; copy b from stdin | <G | >d:1 | >c | <C:COPY 1 | <G",
            "I 1 In Autocommit",
        ),
        (">P::copy t from stdin | >B:: | >E: | >S | <1 | <2 | <G", "I 1 In RolledBack"),
        (
            ">P::copy t from stdin | >B:: | >E: | >S | <1 | <2 | <G | >S | >d:1 | >c | >S",
            "I 2 InEnded Autocommit",
        ),
        (
            ">P::copy t from stdin | >B:: | >E: | >S | <1 | <2 | <G | >d:1 | >c | >S | <C:COPY 1 | <Z:I",
            "I 0 idle None Quiet",
        ),
        (
            ">P::copy t from stdin | >B:: | >E: | >S | >d:1 | >c | >S | <1 | <2 | <G",
            "I 2 InEnded Autocommit",
        ),
        (
            ">P::copy t from stdin | >B:: | >E: | >S | <1 | <2 | <G | >d:1 | <E | >d:2 | >c | >S",
            "I 1 None Answered",
        ),
        (
            ">P::copy t from stdin | >B:: | >E: | >S | <1 | <2 | <G | >d:1 | <E | >d:2 | >c | >S | <Z:I",
            "I 0 idle None Quiet",
        ),
        (">P::copy t from stdin | >B:: | >E: | >S | <1 | <2 | <E | <Z:I", "I 0 idle None Quiet"),
        (
            ">P::copy t from stdin | >B:: | >E: | >S | <1 | <2 | <G | <E | <Z:I",
            "I 0 idle None Quiet",
        ),
        (">Q:copy t to stdout | <H | <d:1 | <d!:2", "I 1 Out Autocommit"),
        (">Q:copy t to stdout | <H | <d:1 | <c | <C:COPY 1 | <Z:I", "I 0 idle None Quiet"),
        (">Q:START_REPLICATION | <W | <d:w | >d:r", "I 1 Both Autocommit"),
        (
            ">Q:START_REPLICATION | <W | <d:w | >c | <d:w | <c | <C:START_STREAMING | <Z:I",
            "I 0 idle None Quiet",
        ),
        // FunctionCall.
        (">F | <V", "I 1 None Autocommit"),
        (">F | <V | <Z:I", "I 0 idle None Quiet"),
        (">F | <E | <Z:I", "I 0 idle None Quiet"),
        // Asynchronous messages change nothing.
        ("<A | <N:x | <S:a:b", "I 0 idle None Quiet"),
        (">P::x | >S | <A | <N:x | <S:a:b | <1 | <A | <Z:I", "I 0 idle None Quiet"),
        // The session ends.
        ("<FATAL:57P01", "I 0 idle None Quiet"),
        (">Q:insert | <FATAL:57P01", "I 1 None Autocommit"),
        (">P::insert | >B:: | >E: | >S | <FATAL:57P01", "I 4 None Autocommit"),
        // Long messages.
        (">Q!:begin", "I 1 None RolledBack"),
        (
            ">P!:a:insert | >B!::a | >E: | >S | <1 | <2 | <D!:x | <C:INSERT 0 1 | <Z:I",
            "I 0 idle None Quiet",
        ),
        // Protocol violations.
        ("<Z:I", "I 0 idle out-of-step None Quiet"),
        ("<1", "I 0 idle out-of-step None Quiet"),
        (">P::x | >S | <2", "I 2 out-of-step None RolledBack"),
        // Interleaved proxy queries.
        ("}Q:select | <T | <D", "I 1 None Quiet"),
        (
            ">Q:begin | <C:BEGIN | <Z:T | }Q:select | >Q:commit | <T | <D | <C:SELECT 1 | <Z:T",
            "T 1 block None Commit",
        ),
    ] {
        let got = status(&after(script));
        if got != want {
            wrong.push(format!("{script}\n  gives {got}\n  not   {want}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn unexpected_message_during_copy_is_detected() {
    const COPY: &str = ">P::copy t from stdin | >B:: | >E: | >S";
    const HEARD: &str = " | <1 | <2 | <G";
    for (script, breaks) in [
        (COPY.to_string(), false),
        (format!("{COPY} | >d:1 | >c | >S | >Q:select"), false),
        (format!("{COPY} | >Q:select"), true),
        (format!("{COPY}{HEARD} | >d:1 | >S | >H"), false),
        (format!("{COPY}{HEARD} | >d:1 | >P::x"), true),
        (format!("{COPY}{HEARD} | >d:1 | >c | >S | >P::x | >S"), false),
        (format!("{COPY}{HEARD} | >d:1 | >P::x | <E:08P01"), true),
        (format!("{COPY}{HEARD} | >d:1 | <E | >c | >S | >Q:select"), false),
        (">Q:copy t from stdin; select 1 | <G | >c | <C:COPY 0 | >Q:select".into(), false),
        (">Q:copy t to stdout | >Q:select".into(), false),
    ] {
        assert_eq!(after(&script).breaks_copy(), breaks, "{script}");
    }
}
