//! Property tests of the MySQL protocol. The assertions are shared with the fuzz targets.

use crate::bodies::{self, my::follow};
use proptest::{collection::vec, prelude::*};
use sempre_wire::my::{
    Done, Failure, Piece,
    binlog::{self, kind},
    capability::DEPRECATE_EOF,
    code, command,
    packet::{self, PAYLOAD_MAX},
    status,
};

/// Realistic and arbitrary payloads.
fn payload() -> impl Strategy<Value = Vec<u8>> {
    let begins = vec![0_u8, 1, 2, 3, 0xFB, 0xFE, 0xFF, 10];
    prop_oneof![
        6 => (proptest::sample::select(begins), vec(any::<u8>(), 0..12))
            .prop_map(|(first, rest)| [&[first], &rest[..]].concat()),
        2 => vec(any::<u8>(), 0..80),
        1 => (0_usize..200_000, any::<u8>()).prop_map(|(length, byte)| vec![byte; length]),
    ]
}

fn stream(payloads: &[Vec<u8>]) -> Vec<u8> {
    let (mut out, mut sequence) = (Vec::new(), 1);
    for payload in payloads {
        packet::write(&mut out, &mut sequence, payload);
    }
    out
}

fn word() -> impl Strategy<Value = Vec<u8>> {
    let words = [
        "'",
        "\"",
        "`",
        "@",
        "@@",
        "--",
        " ",
        "\n",
        "/*",
        "*/",
        "/*!50000 ",
        "#",
        ";",
        "(",
        ")",
        ",",
        ".",
        "\\",
        ":=",
        "=",
        "select",
        "set",
        "kill",
        "query",
        "123",
        "create",
        "temporary",
        "table",
        "drop",
        "get_lock",
        "release_lock",
        "prepare",
        "from",
        "s",
        "lock",
        "begin",
        "commit",
        "rollback",
        "to",
        "if",
        "not",
        "exists",
        "procedure",
        "into",
        "é",
    ];
    let words: Vec<_> = words.iter().map(|word| word.as_bytes().to_vec()).collect();
    prop_oneof![9 => proptest::sample::select(words), 1 => vec(any::<u8>(), 1..9)]
}

/// A result of that many columns and rows.
fn result(columns: u8, rows: &[Vec<u8>], last: u16, plain: bool) -> Vec<Vec<u8>> {
    let capabilities = if plain { 0 } else { DEPRECATE_EOF };
    let end = |status| Done { ends_result: true, status, ..Done::default() }.encode(capabilities);
    let mut out = vec![vec![columns]];
    out.extend((0..columns).map(|_| b"\x03def".to_vec()));
    if plain {
        out.push(end(0));
    }
    out.extend(rows.iter().map(|row| [&[row.len().min(250) as u8], &row[..]].concat()));
    out.push(end(last));
    out
}

proptest! {
    #[test]
    fn response_parsing_does_not_depend_on_splits(
        kind in prop_oneof![any::<u8>(), proptest::sample::select(vec![3_u8, 0x16, 0x17, 0x1C, 4, 9])],
        flags: u8,
        payloads in vec(payload(), 0..12),
        cuts in vec(any::<u8>(), 0..20),
    ) {
        bodies::my::answer(kind, flags, &stream(&payloads), &cuts);
    }

    #[test]
    fn response_parser_accepts_any_bytes(kind: u8, flags: u8, bytes: Vec<u8>, cuts in vec(any::<u8>(), 0..9)) {
        bodies::my::answer(kind, flags, &bytes, &cuts);
    }

    #[test]
    fn any_payload_is_decoded(payload in payload()) {
        bodies::my::decode(&payload);
    }

    #[test]
    fn any_binary_log_event_is_decoded(
        kind in proptest::sample::select(vec![kind::MYSQL_GTID, kind::TAGGED_GTID, kind::MARIADB_GTID]),
        body in vec(prop_oneof![3 => Just(0), 2 => 0..20_u8, 1 => any::<u8>()], 0..120),
    ) {
        bodies::my::event(&binlog::encode(kind, &body));
        bodies::my::event(&body);
    }

    #[test]
    fn classifier_accepts_any_text(words in vec(word(), 0..40)) {
        bodies::my::text(&words.concat());
        bodies::my::text(&words.join(&b' '));
    }

    #[test]
    fn results_are_followed_to_their_end(
        columns in 1_u8..9,
        rows in vec(vec(any::<u8>(), 0..300), 0..20),
        plain: bool,
        cuts in vec(any::<u8>(), 0..20),
    ) {
        let mut payloads = result(columns, &rows, status::MORE_RESULTS, plain);
        payloads.extend(result(1, &rows, 0, plain));
        let mut bytes = stream(&payloads);
        let length = bytes.len();
        bytes.extend_from_slice(b"what does not belong to it");
        let (looked_at, end, over) = follow(command::QUERY, u8::from(!plain), &bytes, &cuts);
        prop_assert_eq!((end, over), (length, true));
        prop_assert_eq!(looked_at.len(), if plain { 6 } else { 4 });
    }
}

#[test]
fn a_row_longer_than_a_packet_is_one_row() {
    // The row's second packet begins like an ERR packet.
    let mut row = vec![b'x'; PAYLOAD_MAX];
    row.extend_from_slice(&[0xFF; 9]);
    let failure = Failure::new(code::DEADLOCK, b"40001", "");
    let mut payloads = result(1, &[], 0, false);
    payloads.pop();
    payloads.extend([row, failure.encode()]);
    let bytes = stream(&payloads);
    let (looked_at, end, over) = follow(command::QUERY, 1, &bytes, &[255]);
    assert_eq!((end, over), (bytes.len(), true));
    assert!(matches!(looked_at[..], [(0, Piece::Columns(_)), (_, Piece::Failed(_))]));
}

/// The column count must not be read across the end of its packet.
#[test]
fn column_count_is_not_read_past_its_packet() {
    let failure = Failure::new(code::DEADLOCK, b"40001", "").encode();
    let bytes = stream(&[vec![0xFC], failure]);
    for cuts in [&[][..], &[5]] {
        assert_eq!(follow(command::QUERY, 1, &bytes, cuts), (Vec::new(), 0, false));
    }
}
