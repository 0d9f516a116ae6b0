//! Tests of admission on a real server, as an unprivileged role.

use super::*;
use sempre_route::stream::Stream;
use sempre_test_support::postgres::Server;
use sempre_wire::pg::{Side, write};
use tokio::net::TcpStream;

/// Starts a server with the objects of `schema.sql`.
pub(crate) async fn start() -> Server {
    let server = Server::with("admission", &[], &[]);
    let mut stream = connect(&server, "postgres").await;
    let mut session = Exchange::new(&mut stream, Side::Backend, Vec::new());
    run(&mut session, include_str!("schema.sql")).await;
    server
}

pub(crate) async fn connect(server: &Server, user: &str) -> Stream {
    let mut stream = Stream::plain(TcpStream::connect(("127.0.0.1", server.port)).await.unwrap());
    let parameters = [("user", user), ("database", "postgres"), ("client_encoding", "UTF8")];
    let mut out = Vec::new();
    write::startup(
        &mut out,
        0,
        parameters.map(|(name, value)| (name.as_bytes(), value.as_bytes())),
    );
    Exchange::new(&mut stream, Side::Backend, Vec::new()).ask(&out, 1).await.unwrap();
    stream
}

/// Runs a simple query that must succeed, and returns its values.
pub(crate) async fn run(session: &mut Exchange<'_>, sql: &str) -> String {
    let mut out = Vec::new();
    write::query(&mut out, sql.as_bytes());
    let responses = session.ask(&out, 1).await.unwrap();
    assert!(responses.errors.is_empty(), "{sql}: {:?}", responses.errors);
    responses.rows.into_iter().flatten().flatten().collect::<Vec<_>>().join(" ")
}

const READ_ONLY: &str = "select * from names, triggered, parent where random() < 1
    select now(), count(*) from users u where u.name like 'a' for update
    select * from pg_class, pg_settings, information_schema.columns
    select hidden()
    select 1 % 1
    select 1 ^ 1
    select lastval()
    select 1 from other.nothing";

const REPLAYABLE: &str = r#"insert into users (name) values ($1) returning id
    insert into users (name) values ('a') on conflict (name) do update set token = gen_random_uuid()
    begin; set local lock_timeout = 5; savepoint a; update "Orders" set user_id = 1; release a; commit
    delete from users
    select * from writing
    insert into parent values (1)
    delete from triggered
    select nextval('audit_id_seq')"#;

const REFUSED: &str = "select pg_advisory_xact_lock(1)
    select lastval() + 1
    select setval('audit_id_seq', 1)
    select lo_create(0)
    select native()
    select * from far
    select * from scratch
    select parsed()
    select defaulted()
    select detour()
    select other.hidden()
    set local search_path = other; select hidden()
    select u.field from users u
    table nested
    table jobs
    insert into facade values (1)
    delete from ruled
    update parted set a = 1
    delete from parent
    insert into with_default default values
    insert into checked values (1)
    table secured
    insert into typed values (null)
    select 1::guarded
    select ### 1
    select %^ 1
    insert into moods values (1)
    select folded(1)";

#[tokio::test]
async fn admission_follows_the_catalog_and_leaves_no_trace() {
    let server = start().await;
    let mut stream = connect(&server, "app").await;
    let mut session = Exchange::new(&mut stream, Side::Backend, Vec::new());
    for (texts, want) in
        [(READ_ONLY, Ok(false)), (REPLAYABLE, Ok(true)), (REFUSED, Err(ReplayFailure::Excluded))]
    {
        // The second answer is the shared one.
        for text in texts.lines().flat_map(|text| [text, text]).collect::<Vec<_>>() {
            let admission = admit(&mut session, &[text.as_bytes()], &[]).await.unwrap();
            assert_eq!(admission.map(|reach| reach.writes), want, "{text}");
        }
    }
    let domain: u32 = run(&mut session, "select 'guarded'::regtype::oid").await.parse().unwrap();
    for (oid, want) in [(23, Ok(Reach::default())), (domain, EXCLUDED)] {
        assert_eq!(admit(&mut session, &["select $1".as_bytes()], &[oid]).await.unwrap(), want);
    }
    let state = "select count(*), current_setting('search_path') from pg_prepared_statements";
    assert_eq!(run(&mut session, state).await, "0 \"$user\", public");
}

#[tokio::test]
async fn settings_of_the_role_and_the_session_refuse_a_replay() {
    let server = start().await;
    let mut stream = connect(&server, "postgres").await;
    let mut session = Exchange::new(&mut stream, Side::Backend, Vec::new());
    run(&mut session, "alter role app set sempre.replay = off").await;
    let mut stream = connect(&server, "app").await;
    let mut session = Exchange::new(&mut stream, Side::Backend, Vec::new());
    for (change, want) in [
        ("select", Err(ReplayFailure::Disabled)),
        ("set sempre.replay = on", Ok(Reach::default())),
        ("set standard_conforming_strings = off", EXCLUDED),
    ] {
        run(&mut session, change).await;
        let text: &[u8] = br"select '\'', lastval() --'";
        assert_eq!(admit(&mut session, &[text], &[]).await.unwrap(), want, "{change}");
    }
}
