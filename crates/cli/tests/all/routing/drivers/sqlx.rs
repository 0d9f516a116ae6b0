//! Checks for sqlx, which uses only the extended protocol and keeps its statements prepared.

use sqlx::{
    Connection, Executor, PgConnection, Row,
    postgres::{PgListener, PgPoolOptions},
};
use tokio::runtime::Runtime;

/// A client with one session.
pub struct Client {
    runtime: Runtime,
    connection: PgConnection,
    dsn: String,
}

impl Client {
    /// Connects and runs the feature checks.
    pub fn start(dsn: &str) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let connection = runtime.block_on(async {
            let mut connection = PgConnection::connect(dsn).await.unwrap();
            connection.execute("create table sqlx_rows (number int8, text text)").await.unwrap();
            basics(&mut connection).await;
            connection.execute("set work_mem = '7MB'").await.unwrap();
            connection
        });
        Self { runtime, connection, dsn: dsn.into() }
    }

    /// Checks that the same session works on the new primary.
    pub fn goes_on(&mut self) {
        let (connection, dsn) = (&mut self.connection, &self.dsn);
        self.runtime.block_on(async {
            let setting: String =
                sqlx::query_scalar("show work_mem").fetch_one(&mut *connection).await.unwrap();
            assert_eq!(setting, "7MB");
            basics(connection).await;
            pools_and_listens(dsn).await;
        });
    }
}

async fn basics(connection: &mut PgConnection) {
    let before = count(connection).await;
    for number in 0..20_i64 {
        let insert = sqlx::query("insert into sqlx_rows values ($1, $2) returning text");
        let row = insert.bind(number).bind("ü".repeat(100)).fetch_one(&mut *connection).await;
        assert_eq!(row.unwrap().get::<String, _>(0).chars().count(), 100);
    }
    let mut transaction = connection.begin().await.unwrap();
    transaction.execute("delete from sqlx_rows").await.unwrap();
    let refused = sqlx::query("select 1 / $1").bind(0).execute(&mut *transaction).await;
    let code = refused.unwrap_err().into_database_error().unwrap().code().unwrap().into_owned();
    assert_eq!(code, "22012", "division by zero");
    transaction.rollback().await.unwrap();
    assert_eq!(count(connection).await, before + 20);
}

async fn count(connection: &mut PgConnection) -> i64 {
    sqlx::query_scalar("select count(*) from sqlx_rows").fetch_one(connection).await.unwrap()
}

async fn pools_and_listens(dsn: &str) {
    let pool = PgPoolOptions::new().max_connections(3).connect(dsn).await.unwrap();
    let mut listener = PgListener::connect_with(&pool).await.unwrap();
    listener.listen("news").await.unwrap();
    sqlx::query("select pg_notify('news', $1)").bind("ended").execute(&pool).await.unwrap();
    assert_eq!(listener.recv().await.unwrap().payload(), "ended");
    drop(listener);
    pool.close().await;
}
