//! Tests of the MySQL client.

use super::*;
use proptest::{collection::vec, option, prelude::*, sample::Index};
use sempre_wire::my::{Greeting, SCRAMBLE, auth::CACHING_SHA2, capability, packet};
use std::io::Cursor;
use tokio::{
    io::{join, repeat, sink},
    runtime::{Builder, Runtime},
};

fn runtime() -> Runtime {
    Builder::new_current_thread().build().unwrap()
}

/// A connection to a server that sends these bytes and ignores its input.
fn stream(input: impl AsyncRead + Unpin + Send + Sync + 'static) -> Box<dyn Stream> {
    Box::new(join(input, sink()))
}

fn ask(input: impl AsyncRead + Unpin + Send + Sync + 'static) -> Result<Rows> {
    runtime().block_on(Session::begin(stream(input)).query("SELECT 1"))
}

fn packets(payloads: &[Vec<u8>]) -> Vec<u8> {
    let (mut out, mut sequence) = (Vec::new(), 1);
    for payload in payloads {
        packet::write(&mut out, &mut sequence, payload);
    }
    out
}

/// A length-encoded string.
fn text(value: Option<&str>) -> Vec<u8> {
    let Some(value) = value else { return vec![0xfb] };
    let [a, b, ..] = value.len().to_le_bytes();
    let length = if value.len() < 251 { vec![a] } else { vec![0xfc, a, b] };
    [&length[..], value.as_bytes()].concat()
}

/// Encodes a result set.
fn answer(found: &Rows) -> Vec<u8> {
    let end = || [vec![0xfe, 0, 0, 2, 0]];
    let column = |name: &String| [text(Some("def")).repeat(4), text(Some(name))].concat();
    let row = |row: &Vec<Option<String>>| {
        row.iter().flat_map(|value| text(value.as_deref())).collect::<Vec<u8>>()
    };
    let payloads = [vec![found.columns.len() as u8]].into_iter();
    let payloads = payloads.chain(found.columns.iter().map(column)).chain(end());
    packets(&payloads.chain(found.rows.iter().map(row)).chain(end()).collect::<Vec<_>>())
}

fn rows() -> impl Strategy<Value = Rows> {
    let value = || option::of(prop_oneof![9 => ".{0,9}", 1 => "x{240,300}"]);
    (1_usize..5).prop_flat_map(move |width| {
        let columns = vec("[a-z]{0,5}", width);
        let rows = vec(vec(value(), width), 0..9);
        (columns, rows).prop_map(|(columns, rows)| Rows { columns, rows })
    })
}

/// Payloads that start with a significant byte.
fn payload() -> impl Strategy<Value = Vec<u8>> {
    let begins = vec![0_u8, 1, 2, 3, 4, 10, 0xfb, 0xfc, 0xfe, 0xff];
    (proptest::sample::select(begins), vec(any::<u8>(), 0..40))
        .prop_map(|(first, rest)| [&[first], &rest[..]].concat())
}

proptest! {
    #[test]
    fn complete_result_is_parsed_and_truncated_result_fails(found in rows(), cut: Index) {
        let bytes = answer(&found);
        let truncated = bytes[..cut.index(bytes.len())].to_vec();
        prop_assert_eq!(ask(Cursor::new(bytes)).unwrap(), found);
        prop_assert!(matches!(ask(Cursor::new(truncated)), Err(Error::Connection(_))));
    }

    #[test]
    fn query_does_not_panic_on_arbitrary_input(payloads in vec(payload(), 0..9), rest: Vec<u8>) {
        let _ = ask(Cursor::new([packets(&payloads), rest].concat()));
    }

    #[test]
    fn login_does_not_panic_on_arbitrary_input(payloads in vec(payload(), 0..9), rest: Vec<u8>) {
        let greeting = Greeting {
            version: b"8.4.0".to_vec(),
            connection: 1,
            scramble: [7; SCRAMBLE],
            capabilities: capability::PLUGIN_AUTH,
            charset: 45,
            status: 2,
            plugin: CACHING_SHA2.to_vec(),
        };
        for first in [vec![], packets(&[greeting.encode()])] {
            let input = Cursor::new([first, packets(&payloads), rest.clone()].concat());
            let _ = runtime().block_on(Session::log_in(stream(input), true, None, "sempre", "x"));
        }
    }
}

#[test]
fn endless_result_hits_the_size_limit() {
    let found = Rows { columns: vec!["a".into()], rows: Vec::new() };
    let mut begin = answer(&found);
    begin.truncate(begin.len() - packets(&[vec![0; 5]]).len());
    // Each further packet is another row.
    let error = ask(Cursor::new(begin).chain(repeat(1))).unwrap_err();
    assert!(error.to_string().contains("too long"), "{error}");
}

#[test]
fn session_is_unusable_after_an_incomplete_result() {
    let found = Rows { columns: vec!["a".into()], rows: vec![vec![Some("b".into())]] };
    let ask_twice = |first: &[u8]| {
        let input = [packets(&[first.to_vec()]), answer(&found)].concat();
        let mut session = Session::begin(stream(Cursor::new(input)));
        runtime().block_on(async {
            assert!(session.query("SELECT 1").await.is_err());
            session.query("SELECT 2").await
        })
    };
    assert_eq!(ask_twice(b"\xff\x15\x04#28000Access denied").unwrap(), found);
    assert!(ask_twice(b"\xfb/etc/passwd").is_err());
}

#[test]
fn length_encoded_strings_are_parsed() {
    let long = "x".repeat(300);
    let mut packet = vec![2, b'a', b'b', 0xfb, 0xfc, 44, 1];
    packet.extend(long.as_bytes());
    let mut reader = Reader(&packet);
    assert_eq!(reader.text(), Some(Some("ab".into())));
    assert_eq!(reader.text(), Some(None));
    assert_eq!(reader.text(), Some(Some(long)));
    assert_eq!(reader.text(), None);
    assert_eq!(Reader(&[5, b'a']).text(), None, "cut short");
}

#[test]
fn error_message_omits_the_sqlstate() {
    let error = refused(b"\xff\x15\x04#28000Access denied").unwrap_err();
    assert_eq!(error.to_string(), "the database reported: Access denied (error 1045)");
}
