//! Properties of the MySQL parsers, for any bytes and splits.

use super::pieces;
use sempre_wire::my::{
    Analysis, Answer, Asked, Changes, Done, Failure, First, Greeting, Piece, ResponseKind, Upload,
    auth::{NATIVE, NativeKey, sha2_proof},
    binlog::{self, Begin, Header, Query},
    capability::{CACHE_METADATA, DEPRECATE_EOF, SESSION_TRACK},
    packet, row,
    text::{Dialect, Kill, Mark, Source, Tokens},
};

/// A parsed response: its decoded packets with their offsets, its end offset, and whether it is
/// complete.
pub type Followed = (Vec<(usize, Piece)>, usize, bool);

/// Parses a response that arrives in pieces.
pub fn follow(kind: u8, flags: u8, bytes: &[u8], cuts: &[u8]) -> Followed {
    let expects = ResponseKind::of(kind).unwrap_or(ResponseKind::Results);
    let capabilities = [0, DEPRECATE_EOF, SESSION_TRACK, DEPRECATE_EOF | SESSION_TRACK];
    let caches = if flags & 4 == 0 { 0 } else { CACHE_METADATA };
    let mut answer = Answer::new(expects, capabilities[usize::from(flags % 4)] | caches, 1);
    let (mut buffer, mut at, mut looked_at) = (Vec::new(), 0, Vec::new());
    for piece in pieces(bytes, cuts) {
        buffer.extend_from_slice(piece);
        while !answer.is_over() {
            let size = match answer.next(&buffer) {
                Err(_) => return (looked_at, at, false),
                Ok(None) => break,
                Ok(Some(Piece::Pass(size))) => size,
                Ok(Some(piece)) => {
                    looked_at.push((at, piece));
                    piece.size()
                }
            };
            assert!(size > 0 && size <= buffer.len());
            buffer.drain(..size);
            at += size;
        }
    }
    (looked_at, at, answer.is_over())
}

/// Checks that the result does not depend on the splits.
pub fn answer(kind: u8, flags: u8, bytes: &[u8], cuts: &[u8]) {
    let (looked_at, end, over) = follow(kind, flags, bytes, cuts);
    let (other_looked_at, other_end, other_over) = follow(kind, flags, bytes, &[]);
    assert_eq!((&looked_at, over), (&other_looked_at, other_over));
    assert!(end <= bytes.len() && other_end <= bytes.len());
    if over {
        assert_eq!(end, other_end);
    }
    for file in [true, false] {
        let new = || match file {
            true => Upload::file(0),
            false => Upload::command(packet::Head { length: bytes.len() / 2, sequence: 0 }),
        };
        let (mut upload, mut whole) = (new(), new());
        let mut kept = Vec::new();
        let mut taken = 0;
        for piece in pieces(bytes, cuts) {
            kept.extend_from_slice(piece);
            let size = upload.take(&kept);
            taken += size;
            kept.drain(..size);
        }
        assert_eq!(taken, whole.take(bytes));
        assert_eq!(upload.is_over(), whole.is_over());
    }
}

/// All decoders over one payload.
pub fn decode(payload: &[u8]) {
    if let Ok(greeting) = Greeting::decode(payload) {
        let again = Greeting::decode(&greeting.encode()).expect("our own greeting");
        assert_eq!(again.scramble, greeting.scramble);
        assert_eq!(again.version, greeting.version);
    }
    if let Ok(First::Login(login)) = First::decode(payload) {
        let again = First::decode(&login.encode());
        assert!(matches!(again, Ok(First::Login(again)) if again.user == login.user));
        let _ = (login.change(payload), login.attribute(b"_client_name"));
    }
    for capabilities in [0, DEPRECATE_EOF, SESSION_TRACK, DEPRECATE_EOF | SESSION_TRACK] {
        if let Ok(done) = Done::decode(payload, capabilities) {
            assert!(Changes::new(&done.changes).count() <= payload.len());
            let again = Done::decode(&done.encode(capabilities), capabilities);
            let again = again.expect("our own OK");
            assert_eq!((again.rows, again.insert_id), (done.rows, done.insert_id));
            assert_eq!((again.info, again.changes), (done.info, done.changes));
        }
    }
    assert!(Changes::new(payload).count() <= payload.len());
    if let Ok(failure) = Failure::decode(payload) {
        assert_eq!(Failure::decode(&failure.encode()), Ok(failure));
    }
    let _ = (Asked::decode(payload), row::columns(payload));
    if let Ok(row) = row::row(payload) {
        assert!(row.len() <= payload.len());
    }
    assert_eq!(NativeKey::revealed(payload, &[7; 20], payload), None);
    let _ = (sha2_proof(payload, &[7; 20]), Asked::encode_switch(NATIVE, payload));
}

/// All decoders of binary log events over one event.
pub fn event(event: &[u8]) {
    let _ = (Header::first(event).map(|it| it.check_kind()), binlog::xid(event));
    if let Some(begin) = Begin::parse(event) {
        assert_eq!(Begin::parse(&[event, &[0xff; 4]].concat()), Some(begin), "with a checksum");
    }
    if let Ok(gtids) = binlog::gtid_list(event) {
        assert!(gtids.len() * 16 < event.len());
    }
    if let Ok(query) = Query::parse(event) {
        assert!(event.len() - query.statement.len() <= Query::PREFIX_MAX);
        let text = query.charset.decode(query.statement);
        assert!(
            text.bytes().filter(u8::is_ascii).eq(query
                .statement
                .iter()
                .copied()
                .filter(u8::is_ascii))
        );
    }
    let mut format = event.to_vec();
    if binlog::normalize_format(&mut format).is_some() {
        assert_eq!(binlog::without_checksum(&format).len() + binlog::CHECKSUM_BYTES, event.len());
    }
}

/// Any text.
pub fn text(text: &[u8]) {
    for is_mariadb in [true, false] {
        let (mut tokens, mut end) = (Tokens::of(text, Dialect::logged(is_mariadb)), 0);
        while tokens.next().is_some() {
            let span = tokens.span();
            assert!(end <= span.start && span.start < span.end && span.end <= text.len());
            end = span.end;
        }
    }
    for backslashes in [true, false] {
        let analysis = Analysis::of(text, backslashes);
        let mut at = 0;
        for Kill { how, connection } in &analysis.kills {
            assert!(at <= how.start && text[how.clone()].is_ascii());
            at = how.end;
            if let Some(number) = connection {
                assert!(at <= number.start && text[number.clone()].iter().all(u8::is_ascii_digit));
                at = number.end;
            }
        }
        for mark in &analysis.effects.marks {
            if let Mark::Prepare(_, Source::Literal { statement, text: inner }) = mark {
                assert!(inner.len() < statement.len() && statement.len() <= text.len());
            }
        }
    }
}
