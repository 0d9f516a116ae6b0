//! Runs random statements on a direct and a routed session, migrates the routed one, and compares
//! every answer. `SEMPRE_SEED` runs one round, and `SEMPRE_ROUNDS` sets their number.

use crate::{
    common::{Routed, fail_over_to},
    corpus::{self, Entry},
    mysql_server::two,
    plain::{CLOSED, Plain, switch_over},
    servers::{MariaDb, routed, routed_with},
};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use sempre_proxy_mysql::MySqlSettings;
use sempre_route::Target;
use sempre_wire::my::{capability::DEPRECATE_EOF, command};
use std::net::SocketAddr;

const ROUNDS: u64 = 150;
/// Variables that differ between two servers or two connections, and those that the router sets.
const VOLATILE: &str = "^(timestamp|rand_seed|pseudo_thread|statement_id|session_track|report_|\
    gtid_(bin|cur|exe)|last_gtid|server_u|port$|.*(dir|path|file|socket|basename|index|log_error)$|ssl_|\
    warning_count|error_count|.*_database$)";

/// The same session on two servers with the same data.
struct Twins {
    direct: Plain,
    routed: Plain,
    /// The commands so far, for the failure message.
    log: Vec<String>,
    /// The ids of the prepared statements, direct and routed.
    statements: Vec<(u32, u32)>,
}

impl Twins {
    fn compare(&self, direct: &str, routed: &str) {
        let same = direct.bytes().zip(routed.bytes()).take_while(|(a, b)| a == b).count();
        let from =
            |text: &str| text.chars().skip(same.saturating_sub(80)).take(300).collect::<String>();
        let (log, left, right) = (self.log.join(" | "), from(direct), from(routed));
        assert!(direct == routed, "{log}\ndirect: {left}\nrouted: {right}");
    }

    /// Fails with the message with which the router ended the session.
    async fn command(&mut self, kind: u8, text: &str) -> Result<String, String> {
        self.log.push(format!("{kind}: {text}"));
        let routed = self.routed.command(kind, text.as_bytes()).await;
        if routed.starts_with("ERROR 1053") {
            assert_eq!(self.routed.query("do 0").await, CLOSED);
            return Err(routed);
        }
        let direct = self.direct.command(kind, text.as_bytes()).await;
        self.compare(&direct, &routed);
        Ok(routed)
    }

    async fn query(&mut self, text: &str) -> Result<(), String> {
        self.command(command::QUERY, text).await.map(drop)
    }

    async fn observe(&mut self, last_result: &str) -> Result<(), String> {
        for text in [last_result].iter().chain(corpus::OBSERVATIONS) {
            self.query(text).await?;
            self.log.pop();
        }
        for (direct, routed) in self.statements.clone() {
            self.log.push(format!("execute {routed}"));
            let direct = self.direct.execute(direct).await;
            let routed = self.routed.execute(routed).await;
            self.compare(&direct, &routed);
        }
        self.query("set sql_select_limit = default").await?;
        let filter = format!("convert(variable_name using latin1) not regexp _latin1'{VOLATILE}'");
        self.query(&format!("show session variables where {filter}")).await
    }
}

struct Rig {
    routed: Routed,
    /// The routed server. A migration opens a new connection to it.
    target: Target,
    reference: SocketAddr,
    is_mysql: bool,
}

impl Rig {
    async fn run(&self, rounds: u64) {
        let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
        let seeds = match number("SEMPRE_SEED") {
            Some(seed) => seed..seed + 1,
            None => 0..number("SEMPRE_ROUNDS").unwrap_or(rounds),
        };
        let addresses = [([127, 0, 0, 1], self.target.port).into(), self.reference];
        let mut admins = Vec::new();
        for address in addresses {
            admins.push(Plain::connect(address, "tester").await);
        }
        let mut migrated = 0;
        for seed in seeds.clone() {
            let (survived, ids) = self.round(seed, &mut admins[0]).await;
            migrated += u64::from(survived);
            // Their locks must be gone before the next round.
            for (admin, id) in admins.iter_mut().zip(ids) {
                admin.until_gone(id).await;
            }
        }
        eprintln!("{migrated} of {} sessions were migrated", seeds.end - seeds.start);
        assert!(migrated >= (seeds.end - seeds.start) / 3);
    }

    /// Returns whether the session survived, and the last connection ids of both sessions.
    async fn round(&self, seed: u64, admin: &mut Plain) -> (bool, [u32; 2]) {
        let mut rng = StdRng::seed_from_u64(seed);
        let more = if rng.random() { DEPRECATE_EOF } else { 0 };
        let connect =
            async |to| Plain::connect_with(to, [127, 0, 0, 1], "tester", more).await.unwrap();
        let (direct, routed) = (connect(self.reference).await, connect(self.routed.address).await);
        let log = vec![format!("SEMPRE_SEED={seed}")];
        let mut twins = Twins { direct, routed, log, statements: Vec::new() };
        twins.command(command::INIT_DB, "d").await.unwrap();
        let mut allowed = Vec::new();
        twins.query(corpus::DECLARATIONS).await.unwrap();
        let own = if self.is_mysql { corpus::OF_MYSQL } else { corpus::OF_MARIADB };
        let entries: Vec<Entry> = [corpus::BOTH, own].concat();
        // Every entry comes first in some round.
        let first = &entries[seed as usize % entries.len()];
        let count = if seed < entries.len() as u64 { 0 } else { rng.random_range(1..6) };
        let others: Vec<_> = entries.sample(&mut rng, count).collect();
        for (statements, refusal) in [first].into_iter().chain(others) {
            if rng.random_ratio(1, 4) {
                let text = "select v, \"v\", database(), collation('x') from w";
                if !twins.command(command::PREPARE, text).await.unwrap().starts_with("ERROR") {
                    twins.statements.push((twins.direct.statement, twins.routed.statement));
                }
            }
            if rng.random_ratio(1, 30) {
                twins.command(command::RESET_CONNECTION, "").await.unwrap();
                twins.statements.clear();
                twins.query(corpus::DECLARATIONS).await.unwrap();
            }
            for text in statements.split(" | ") {
                twins.query(text).await.unwrap();
            }
            allowed.extend(*refusal);
        }
        let last_result = *corpus::LAST_RESULTS.choose(&mut rng).unwrap();
        if last_result == "show warnings" {
            // MariaDB keeps older warnings until a statement uses a table. The router does not.
            twins.query("select v + 1 from d.w").await.unwrap();
        }
        if twins.log.iter().any(|text| text.contains("autocommit")) {
            twins.query("commit").await.unwrap();
        }
        if rng.random_ratio(1, 3) {
            // The assignment makes the router read the state, as after a short idle time.
            twins.query("set @last = 1").await.unwrap();
            twins.log.push("crash".into());
            fail_over_to(&self.routed, self.target.clone());
        } else {
            twins.log.push("switchover".into());
            switch_over(&self.routed, admin, self.target.clone()).await;
            // MySQL has no statement that produces a higher one.
            allowed.extend(self.is_mysql.then_some("ROW_COUNT()"));
        }
        admin.until_gone(twins.routed.id).await;
        let result = twins.observe(last_result).await;
        if let Err(refusal) = &result {
            let is_allowed = allowed.iter().any(|words| refusal.contains(words));
            assert!(is_allowed, "{}\n{refusal}", twins.log.join(" | "));
        }
        let backend = self.routed.router.clients().pop().and_then(|client| client.backend?.id);
        (result.is_ok(), [backend.unwrap_or(0), twins.direct.id])
    }
}

async fn with_mariadb(rounds: u64) {
    let [server, reference] = MariaDb::own(["routed", "direct"]).await;
    for server in [&server, &reference] {
        server.administer(&[corpus::SCHEMA, corpus::SCHEMA_OF_MARIADB].concat());
    }
    let (routed, target) = (routed(&server), server.target());
    Rig { routed, target, reference: reference.address(), is_mysql: false }.run(rounds).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_migrated_mariadb_session_equals_a_direct_one_or_is_refused() {
    with_mariadb(ROUNDS / 3).await;
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn migrated_mariadb_sessions_equal_direct_ones_in_all_rounds() {
        with_mariadb(ROUNDS).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MySQL"]
    async fn a_migrated_mysql_session_equals_a_direct_one_or_is_refused() {
        let [server, reference] = two().await;
        for server in [&server, &reference] {
            server.administer(&[corpus::SCHEMA, corpus::SCHEMA_OF_MYSQL].concat());
        }
        let routed = routed_with(MySqlSettings::default(), server.target());
        Rig { routed, target: server.target(), reference: reference.address(), is_mysql: true }
            .run(ROUNDS)
            .await;
    }
}
