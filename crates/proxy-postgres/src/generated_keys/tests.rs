//! Tests of generated keys on a real server. A rollback stands for the loss of the primary.

use super::*;
use crate::admission::tests::{connect, run, start};
use sempre_wire::pg::{Side, write};

/// An agent that gives the same answer for every value.
struct Agent {
    reserves: bool,
}

#[async_trait::async_trait]
impl Verifier for Agent {
    async fn verify(&self, _: &MemberId, _: Generation) -> bool {
        true
    }

    async fn is_reserved(&self, _: &MemberId, _: &SequenceValue) -> bool {
        self.reserves
    }
}

/// Executes a statement, and returns its DataRows.
async fn execute(session: &mut Exchange<'_>, text: &str, format: u8) -> Vec<Vec<u8>> {
    let (mut out, mut rows) = (Vec::new(), Vec::new());
    write::parse(&mut out, b"", text.as_bytes(), &[]);
    write::bind_renamed(&mut out, b"", b"", &[0, 0, 0, 0, 0, 1, 0, format]);
    write::execute(&mut out, b"", 0);
    write::sync(&mut out);
    session.send(&out).await.unwrap();
    loop {
        let message = session.receive().await.unwrap();
        match message.tag {
            b'D' => rows.push(message.body),
            b'E' => panic!("{text}: {}", String::from_utf8_lossy(&message.body)),
            b'Z' => return rows,
            _ => {}
        }
    }
}

/// Runs statements, rolls them back, and replays them in a transaction that stays open. Returns
/// whether the rows were the same.
async fn replays(session: &mut Exchange<'_>, texts: &str, format: u8, reserves: bool) -> bool {
    run(session, "rollback; begin").await;
    let mut seen = Vec::new();
    for text in texts.split(" | ") {
        let rows = execute(session, text, format).await;
        seen.push(Returned { text, parameter: None, formats: vec![format.into()], rows });
    }
    run(session, "rollback").await;
    run(session, "begin").await;

    let (member, verifier) = ("new".parse().unwrap(), Agent { reserves });
    let succession = Succession { verifier: &verifier, member: &member, lost: Generation(1) };
    let (mut keeper, mut is_same) = (Keeper::default(), true);
    for (at, one) in seen.iter().enumerate() {
        let forced = keeper.force(session, (one, seen.get(at + 1)), &succession).await.unwrap();
        let text = forced.as_ref().map_or(one.text, |forced| forced.text.as_str());
        is_same &= execute(session, text, format).await == one.rows;
        if let Some(forced) = forced {
            release(session, &forced).await.unwrap().unwrap();
        }
    }
    is_same
}

const TABLES: &str = "create table other.posts (id bigint generated always as identity, \
        title text unique, created timestamp(3) default current_timestamp, \
        changed timestamp(3) default now()); \
    insert into other.posts (title) values ('old')";

#[tokio::test]
async fn keys_are_kept_in_text_and_binary_format() {
    let server = start().await;
    let mut stream = connect(&server, "app").await;
    let mut session = Exchange::new(&mut stream, Side::Backend, Vec::new());
    run(&mut session, TABLES).await;
    for texts in [
        "select nextval('audit_id_seq')",
        "select pg_catalog.nextval('other.posts_id_seq'::regclass) as id",
        r#"INSERT INTO "Orders" ("user_id") VALUES (NULL) RETURNING "Orders"."id""#,
        "insert into other.posts default values returning created \
         | insert into other.posts (title) values ('a') \
         | select max(changed) = max(created), max(changed) from other.posts",
        "insert into other.posts (title) values ('new'), ('old') \
         on conflict (title) do update set title = excluded.title returning *",
        "update other.posts set changed = current_timestamp returning changed",
        "insert into other.posts (title) values ('a') | select lastval() | select max(id) from other.posts",
        "insert into other.posts default values | select currval('other.posts_id_seq')",
        "insert into users values (default, 'a'), (default, 'b') returning *",
        "insert into users (name) select n from (values ('a', 0), ('b', 1)) v(n, i) order by i \
         returning users.created, users.id, users.id as id__1",
    ] {
        for format in [0, 1] {
            assert!(replays(&mut session, texts, format, true).await, "{texts} in format {format}");
        }
    }
    let audited =
        "select count(*) from users join audit on strpos(what, '\"id\": ' || users.id || ',') > 0";
    assert_eq!(run(&mut session, audited).await, "2", "the trigger saw the kept keys");
    let mut lastval = Batch::default();
    lastval.add("select lastval()", &[]);
    assert_eq!(lastval.run(&mut session).await.unwrap(), None);
}

#[tokio::test]
async fn keys_are_not_forced_where_that_is_unsafe() {
    let server = start().await;
    let mut stream = connect(&server, "app").await;
    let mut session = Exchange::new(&mut stream, Side::Backend, Vec::new());
    run(&mut session, TABLES).await;
    for (texts, reserves) in [
        ("insert into users (name) values ('a') returning id", false),
        ("select nextval('audit_id_seq')", false),
        (
            "insert into other.posts (title) values ('old'), ('a') on conflict do nothing returning id",
            true,
        ),
        // The last value is that of the trigger.
        ("insert into users (name) values ('a') | select lastval()", true),
        (
            "insert into other.posts default values | select 1 | select currval('other.posts_id_seq')",
            true,
        ),
    ] {
        assert!(!replays(&mut session, texts, 0, reserves).await, "{texts}");
    }
    let catches = "rollback; create function last_id() returns bigint language plpgsql \
        as 'begin return lastval(); exception when others then return null; end'";
    run(&mut session, catches).await;
    assert!(!replays(&mut session, "select nextval('audit_id_seq')", 0, true).await);
}
