//! Tests what the readers of binary logs assume about the servers.

use crate::servers::{Server, mysql, temp_dir};
use sempre_mysql::{Flavour, Installation};
use sempre_wire::my::{
    binlog::Charset,
    text::{Dialect, Token, Tokens},
};

async fn statements_are_read_as_the_server_read_them(installation: &Installation) {
    let root = temp_dir();
    let server = Server::place(root.path(), "a", 1).of(installation).begin().await;
    let mut session = server.session().await;
    let is_mariadb = session.flavour() == Flavour::Mariadb;

    let view = if is_mariadb { "COLLATION_CHARACTER_SET_APPLICABILITY" } else { "COLLATIONS" };
    let list = format!("SELECT ID, CHARACTER_SET_NAME FROM information_schema.{view}");
    let collations = session.query(&list).await.unwrap().rows;
    assert!(collations.len() > 200);
    for row in collations {
        let [Some(id), Some(name)] = &row[..] else { panic!("{row:?}") };
        let id = id.parse().unwrap();
        let expected = match name.as_str() {
            "utf8mb3" | "utf8mb4" | "binary" => Charset::Utf8,
            "latin1" => Charset::Latin1,
            _ => Charset::Other(id),
        };
        assert_eq!(Charset::of_collation(id), expected, "{name} {id}");
    }

    let bytes = Vec::from_iter(0..=u8::MAX);
    let convert = format!("SELECT HEX(CONVERT(_latin1 x'{}' USING utf8mb4))", hex::encode(&bytes));
    let decoded = hex::encode_upper(&*Charset::Latin1.decode(&bytes));
    assert_eq!(session.query(&convert).await.unwrap().value(), decoded);

    let create = "/*!99999 FLUSH */ /*M!999999 FLUSH */ /*!50000 CREATE */ TABLE t.c (a INT KEY /*M!, b INT */)";
    session.run(["FLUSH BINARY LOGS", create]).await.unwrap();
    let log = session.query("SHOW BINARY LOGS").await.unwrap().rows.pop().unwrap().remove(0);
    let events = session.query(&format!("SHOW BINLOG EVENTS IN '{}'", log.unwrap())).await;
    let mut texts = events.unwrap().rows.into_iter().filter_map(|mut row| row.pop()?);
    let logged = texts.find(|text| text.contains("t.c")).unwrap();
    let mut tokens = Tokens::of(logged.as_bytes(), Dialect::logged(is_mariadb));
    assert!(tokens.begin_with("CREATE TABLE"), "{logged}");
    let has_column = session.query("SELECT b FROM t.c").await.is_ok();
    assert_eq!(tokens.any(|token| token == Token::Word(b"b")), has_column, "{logged}");
}

#[tokio::test]
async fn mariadb_agrees_on_character_sets_and_executable_comments() {
    let installation = Installation::find(Flavour::Mariadb, None).unwrap();
    statements_are_read_as_the_server_read_them(&installation).await;
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn mysql_agrees_on_character_sets_and_executable_comments() {
    statements_are_read_as_the_server_read_them(&mysql()).await;
}
