//! Property tests of the PostgreSQL protocol. The assertions are shared with the fuzz targets.

use crate::bodies::{self, scan::drive};
use proptest::collection::vec;
use proptest::prelude::*;
use sempre_wire::pg::{
    Authentication, Backend, BindNames, ErrorResponse, FirstPacket, Parse, SaslInitialResponse,
    ScanError, Side, TransactionStatus, WHOLE_MAX, frontend, write,
};

/// Valid and invalid message types.
fn tag() -> impl Strategy<Value = u8> {
    prop_oneof![
        9 => proptest::sample::select(b"QPBDECHSFdcfXpRZNTAKVvGWInst123".to_vec()),
        1 => any::<u8>(),
    ]
}

/// Bodies with sizes around the streaming threshold.
fn body() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        20 => vec(any::<u8>(), 0..60),
        2 => (0_usize..40_000, any::<u8>()).prop_map(|(length, byte)| vec![byte; length]),
        1 => (WHOLE_MAX - 6..WHOLE_MAX + 6, any::<u8>())
            .prop_map(|(length, byte)| vec![byte; length]),
    ]
}

fn raw(tag: u8, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    write::message(&mut out, tag, |out| out.extend_from_slice(body));
    out
}

/// SQL tokens and arbitrary bytes.
fn word() -> impl Strategy<Value = Vec<u8>> {
    let words = vec![
        "'",
        "\"",
        "$",
        "$a$",
        "--",
        "/*",
        "*/",
        ";",
        "\\",
        "\n",
        " ",
        "\0",
        "e'",
        "set",
        "begin",
        "commit",
        "rollback",
        "to",
        "prepare",
        "transaction",
        "set_config",
        "and",
        "chain",
        "S",
        "P",
        "a\0",
        "T",
        "I",
        "E",
        "COMMIT\0",
        "INSERT 0 1\0",
        "VFATAL\0",
        "C57P01\0",
    ];
    prop_oneof![
        8 => proptest::sample::select(words).prop_map(|word| word.as_bytes().to_vec()),
        1 => vec(any::<u8>(), 1..90),
    ]
}

/// Words of a BEGIN, and occasionally others.
fn word_of_begin() -> impl Strategy<Value = Vec<u8>> {
    let words = vec![
        "read only",
        "READ WRITE",
        "isolation level serializable",
        "isolation level read committed",
        "not deferrable",
        ",",
        "\n",
    ];
    prop_oneof![
        30 => proptest::sample::select(words).prop_map(|word| word.as_bytes().to_vec()),
        1 => word(),
    ]
}

/// Words that change a setting, and occasionally others.
fn word_of_settings() -> impl Strategy<Value = Vec<u8>> {
    let words = vec![
        "set ",
        "SET LOCAL ",
        "session ",
        "select set_config(",
        "'app.user'",
        "App.x",
        "a.1",
        "$1",
        "$2",
        "$9",
        "::text",
        ",",
        "||",
        " = ",
        "; ",
    ];
    prop_oneof![
        20 => proptest::sample::select(words).prop_map(|word| word.as_bytes().to_vec()),
        1 => word(),
    ]
}

/// Text without NUL.
fn text() -> impl Strategy<Value = Vec<u8>> {
    vec(1_u8..=255, 0..30)
}

proptest! {
    #[test]
    fn scanner_yields_same_messages_for_any_split(
        messages in vec((tag(), body()), 0..12), cuts in vec(any::<u8>(), 0..20)
    ) {
        let mut stream = Vec::new();
        for (tag, body) in &messages {
            stream.extend_from_slice(&raw(*tag, body));
        }
        let seen = drive(Side::Backend, &bodies::pieces(&stream, &cuts));
        prop_assert_eq!(&seen.messages, &messages);
        prop_assert_eq!(seen.taken, stream.len());
        bodies::scan::any(&stream, &cuts);
        bodies::frame::any(&stream, &cuts);
    }

    #[test]
    fn no_stream_panics(bytes in vec(any::<u8>(), 0..300), cuts in vec(any::<u8>(), 0..9)) {
        bodies::scan::any(&bytes, &cuts);
        bodies::frame::any(&bytes, &cuts);
    }

    #[test]
    fn no_body_panics(tag in tag(), body in vec(any::<u8>(), 0..120)) {
        bodies::decode::any(tag, &body);
    }

    #[test]
    fn no_text_panics(words in vec(word(), 0..40), cuts in vec(any::<u8>(), 0..9)) {
        bodies::text::any(&words.concat(), &cuts);
    }

    #[test]
    fn begin_parser_agrees_with_classifier(
        words in vec(word_of_begin(), 0..12), end in proptest::sample::select(vec!["", ";", " ; commit"])
    ) {
        for first in ["begin", "START TRANSACTION", ""] {
            let text = [first.as_bytes(), b" ", &words.join(&b' '), end.as_bytes()].concat();
            bodies::begin::any(&text);
        }
    }

    #[test]
    fn extracted_setting_names_are_valid(
        words in vec(word_of_settings(), 0..20), value in vec(word_of_settings(), 0..3)
    ) {
        bodies::settings::any(&words.concat(), &value.concat());
    }

    #[test]
    fn no_conversation_panics(
        moves in vec((any::<u8>(), any::<u8>()), 0..120), words in vec(word(), 0..40)
    ) {
        bodies::track::any(&moves, &words.concat());
    }

    #[test]
    fn no_scram_message_panics(
        first in prop_oneof![
            vec(any::<u8>(), 0..80),
            "[ny]?(p=tls-server-end-point)?,,n=,r=[!-~]{0,30}".prop_map(String::into_bytes),
            "r=(AQEBAQEBAQEBAQEBAQEBAQEBAQEB)?[!-~]{0,30},s=[A-Z=]{0,8},i=([0-9]{1,3}|[0-9]{10,12})"
                .prop_map(String::into_bytes),
            "SCRAM-SHA-256\\$[0-9]{0,9}:[A-Z=]{0,8}\\$[A-Z]{43}=:[A-Z]{43}="
                .prop_map(String::into_bytes),
        ],
        second in prop_oneof![
            vec(any::<u8>(), 0..80),
            "c=(biws|eSws),r=[!-~]{0,30},p=[A-Z]{43}=".prop_map(String::into_bytes),
            "[ve]=[A-Z]{43}=".prop_map(String::into_bytes),
        ],
    ) {
        bodies::scram::any(&first, &second);
    }

    #[test]
    fn frontend_messages_round_trip(
        name in text(), other in text(), query in text(), types in vec(any::<u32>(), 0..5),
        values in vec(proptest::option::of(vec(any::<u8>(), 0..20)), 0..5), max_rows in 0..i32::MAX as u32
    ) {
        prop_assert_eq!(written(|out| write::query(out, &query)), framed(b'Q', &[&query, b"\0"]));

        let out = written(|out| write::parse(out, &name, &query, &types));
        let count = (types.len() as u16).to_be_bytes();
        prop_assert_eq!(&out, &framed(b'P', &[&name, b"\0", &query, b"\0", &count, &oids(&types)]));
        let parse = Parse::decode(&out[5..]).unwrap();
        prop_assert_eq!((parse.name, parse.text), (&name[..], &query[..]));

        let parameters: Vec<_> = values.iter().map(|value| value.as_deref()).collect();
        let out = written(|out| write::bind(out, &name, &other, &parameters));
        prop_assert_eq!(out[0], b'B');
        let body = &out[5..];
        let names = BindNames::decode(body).unwrap();
        prop_assert_eq!((names.portal, names.statement), (&name[..], &other[..]));
        prop_assert_eq!(frontend::bind_parameters(body).unwrap().collect::<Vec<_>>(), parameters);
        // A renamed Bind, whole and streamed.
        let whole = written(|out| write::bind_renamed(out, b"", &query, &body[names.size..]));
        let mut parts = written(|out| write::bind_begin(out, b"", &query, body.len(), names.size));
        parts.extend_from_slice(&body[names.size..]);
        prop_assert_eq!(whole, parts);

        prop_assert_eq!(written(|out| write::execute(out, &name, max_rows)),
            framed(b'E', &[&name, b"\0", &max_rows.to_be_bytes()]));
        prop_assert_eq!(written(|out| write::describe_statement(out, &name)), framed(b'D', &[b"S", &name, b"\0"]));
        prop_assert_eq!(written(|out| write::describe_portal(out, &name)), framed(b'D', &[b"P", &name, b"\0"]));
        prop_assert_eq!(written(|out| write::close_statement(out, &name)), framed(b'C', &[b"S", &name, b"\0"]));
        prop_assert_eq!(written(|out| write::close_portal(out, &name)), framed(b'C', &[b"P", &name, b"\0"]));
        prop_assert_eq!(written(|out| write::copy_data(out, &query)), framed(b'd', &[&query]));
        prop_assert_eq!(written(|out| write::copy_fail(out, &query)), framed(b'f', &[&query, b"\0"]));
        prop_assert_eq!(written(write::flush), framed(b'H', &[]));
        prop_assert_eq!(written(write::sync), framed(b'S', &[]));
        prop_assert_eq!(written(write::terminate), framed(b'X', &[]));
        prop_assert_eq!(written(write::copy_done), framed(b'c', &[]));

        let out = written(|out| write::password(out, &name));
        prop_assert_eq!((out[0], frontend::password(&out[5..])), (b'p', Ok(&name[..])));
        let out = written(|out| write::sasl_initial_response(out, "SCRAM-SHA-256", &query));
        let want = SaslInitialResponse { mechanism: b"SCRAM-SHA-256", response: Some(&query) };
        prop_assert_eq!((out[0], SaslInitialResponse::decode(&out[5..])), (b'p', Ok(want)));
    }

    #[test]
    fn backend_messages_round_trip(
        name in text(), other in text(), number: u32, salt: [u8; 4], key in vec(any::<u8>(), 4..=256),
        values in vec(proptest::option::of(vec(any::<u8>(), 0..20)), 0..5), types in vec(any::<u32>(), 0..5),
    ) {
        macro_rules! back {
            ($write:expr, $pattern:pat => $check:expr) => {
                let mut out = Vec::new();
                let write: &dyn Fn(&mut Vec<u8>) = &$write;
                write(&mut out);
                let got = Backend::decode(out[0], &out[5..]);
                match got { Ok($pattern) => $check, other => prop_assert!(false, "{other:?}") }
            };
        }
        for status in [TransactionStatus::Idle, TransactionStatus::InBlock, TransactionStatus::Failed] {
            back!(|out| write::ready_for_query(out, status), Backend::ReadyForQuery(got) => prop_assert_eq!(got, status));
        }
        back!(|out| write::parameter_status(out, &name, &other), Backend::ParameterStatus { name: n, value } =>
            prop_assert_eq!((n, value), (&name[..], &other[..])));
        back!(|out| write::backend_key_data(out, number, &key), Backend::BackendKeyData { process, key: k } =>
            prop_assert_eq!((process, k), (number, &key[..])));
        back!(|out| write::command_complete(out, "INSERT 0 1"), Backend::CommandComplete { tag } =>
            prop_assert_eq!(tag, b"INSERT 0 1"));
        back!(|out| write::notification_response(out, number, &name, &other),
            Backend::NotificationResponse { process, channel, payload } =>
            prop_assert_eq!((process, channel, payload), (number, &name[..], &other[..])));
        let columns: Vec<_> = values.iter().map(|value| value.as_deref()).collect();
        back!(|out| write::data_row(out, columns.iter().copied()), Backend::DataRow(got) =>
            prop_assert_eq!(got.collect::<Vec<_>>(), columns.clone()));
        back!(|out| write::parameter_description(out, &types), Backend::ParameterDescription(got) =>
            prop_assert_eq!(got.to_vec(), oids(&types)));
        back!(write::authentication_ok, Backend::Authentication(Authentication::Ok) => ());
        back!(|out| out.extend(framed(b'R', &[&[0, 0, 0, 3]])), Backend::Authentication(Authentication::CleartextPassword) => ());
        back!(|out| write::authentication_md5(out, salt), Backend::Authentication(Authentication::Md5Password { salt: s }) =>
            prop_assert_eq!(s, salt));
        back!(|out| write::authentication_sasl(out, &["A", "BC"]), Backend::Authentication(Authentication::Sasl(list)) => {
            prop_assert_eq!(list.iter().collect::<Vec<_>>(), vec![&b"A"[..], b"BC"]);
            prop_assert!(list.contains("BC") && !list.contains("B"));
        });
        back!(|out| write::authentication_sasl_continue(out, &name), Backend::Authentication(Authentication::SaslContinue(d)) =>
            prop_assert_eq!(d, &name));
        back!(|out| write::authentication_sasl_final(out, &name), Backend::Authentication(Authentication::SaslFinal(d)) =>
            prop_assert_eq!(d, &name));
        back!(|out| write::negotiate_protocol_version(out, 2, &[b"_pq_.x"]),
            Backend::NegotiateProtocolVersion { minor: 2, options: b"_pq_.x\0" } => ());
        prop_assert_eq!(written(write::parse_complete), framed(b'1', &[]));
        prop_assert_eq!(written(write::bind_complete), framed(b'2', &[]));
        prop_assert_eq!(written(write::close_complete), framed(b'3', &[]));
        prop_assert_eq!(written(write::no_data), framed(b'n', &[]));
        prop_assert_eq!(written(write::empty_query_response), framed(b'I', &[]));
        prop_assert_eq!(written(|out| write::row_description(out, &["a", "b"]))[0], b'T');
        back!(|out| out.extend(ErrorResponse::fatal("57P01", "m", "d", "h").encode()), Backend::ErrorResponse(fields) => {
            prop_assert!(fields.is_fatal());
            prop_assert_eq!((fields.code(), fields.message()), (&b"57P01"[..], &b"m"[..]));
            prop_assert_eq!((fields.get(b'D'), fields.get(b'H'), fields.get(b'R')), (Some(&b"d"[..]), Some(&b"h"[..]), None));
        });
    }

    #[test]
    fn startup_message_round_trips(pairs in vec(("[a-z_]{1,20}", "[^\0]{0,40}"), 0..10), minor in 0_u16..4) {
        let mut out = Vec::new();
        prop_assert!(write::startup(&mut out, minor, pairs.iter().map(|(n, v)| (n.as_bytes(), v.as_bytes()))));
        let Ok(FirstPacket::Startup(startup)) = FirstPacket::parse(&out) else {
            return Err(TestCaseError::fail("not a start-up message"));
        };
        prop_assert_eq!(startup.minor, u32::from(minor));
        let want: Vec<_> = pairs.iter().map(|(n, v)| (n.as_bytes(), v.as_bytes())).collect();
        prop_assert_eq!(startup.parameters().collect::<Vec<_>>(), want);
    }
}

fn written(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out);
    out
}

/// A message with these fields.
fn framed(tag: u8, fields: &[&[u8]]) -> Vec<u8> {
    let body = fields.concat();
    let length = (body.len() as u32 + 4).to_be_bytes();
    [&[tag][..], &length[..], &body[..]].concat()
}

fn oids(types: &[u32]) -> Vec<u8> {
    types.iter().flat_map(|oid| oid.to_be_bytes()).collect()
}

#[test]
fn startup_requests_round_trip() {
    let mut out = Vec::new();
    write::ssl_request(&mut out);
    assert_eq!(FirstPacket::parse(&out), Ok(FirstPacket::SslRequest));
    out.clear();
    write::cancel_request(&mut out, 7, &[9; 32]);
    assert_eq!(
        FirstPacket::parse(&out),
        Ok(FirstPacket::CancelRequest { process: 7, key: &[9; 32] })
    );
    out.clear();
    let long = vec![b'x'; 10_000];
    assert!(!write::startup(&mut out, 0, [(&b"user"[..], &long[..])]));
    assert!(out.is_empty());
}

#[test]
fn scanner_enforces_frontend_size_limits() {
    for (bytes, error) in [
        (&b"\0"[..], ScanError::Type(0)),
        (b"GET / HTTP/1.1\r\n", ScanError::Type(b'G')),
        (b"S\0\0\0\x03", ScanError::Length { tag: b'S', length: 3 }),
        (b"S\0\x01\0\0", ScanError::Length { tag: b'S', length: 65_536 }),
        (b"E\0\0\x27\x11", ScanError::Length { tag: b'E', length: 10_001 }),
        (b"Q\x40\0\0\0", ScanError::Length { tag: b'Q', length: 1 << 30 }),
        (b"Q\xff\xff\xff\xff", ScanError::Length { tag: b'Q', length: u32::MAX }),
    ] {
        assert_eq!(drive(Side::Frontend, &[bytes]).error, Some(error));
    }
    assert_eq!(drive(Side::Frontend, &[b"Q\x3f\xff\xff\xff"]).error, None);
}

#[test]
fn cancelled_sync_wait_is_detected_by_routine_name() {
    let notice = |fields: &[u8]| {
        let fields: Vec<u8> =
            fields.iter().map(|byte| if *byte == b'|' { 0 } else { *byte }).collect();
        matches!(Backend::decode(b'N', &fields),
            Ok(Backend::NoticeResponse(fields)) if fields.is_cancelled_sync_wait())
    };
    assert!(notice(b"SWARNUNG|VWARNING|C01000|Mirgendwas|Fsyncrep.c|L1|RSyncRepWaitForLSN||"));
    assert!(notice(b"SWARNING|VWARNING|C57P01|Mx|RSyncRepWaitForLSN||"));
    assert!(!notice(b"SWARNING|VWARNING|C01000|Mx|Rexec_stmt_raise||"));
    assert!(!notice(b"SERROR|VERROR|C01000|Mx|RSyncRepWaitForLSN||"));
}
