//! Runs steps and takes dumps with each engine's own programs.

use super::Database;
use crate::{
    common::{
        cluster::{Cluster, query},
        program, psql, succeeds, until,
    },
    mariadb::rig::administer,
    mongodb::rig::on,
};
use std::process::Command;

/// The database of the workload.
pub const DATABASE: &str = "app";

/// The only member of a cluster.
pub struct Client<'a> {
    database: &'a Database,
    cluster: &'a Cluster,
    member: &'a str,
}

fn without_lines(text: &str, marks: &[&str]) -> String {
    text.split_inclusive('\n')
        .filter(|line| !marks.iter().any(|mark| line.contains(mark)))
        .collect()
}

impl<'a> Client<'a> {
    pub fn of(database: &'a Database, cluster: &'a Cluster) -> Self {
        let client = Self { database, cluster, member: &cluster.members[0].spec.name };
        until("the server accepts clients", || match database {
            Database::Postgresql => query(&client.dsn("postgres"), "select").ok().map(drop),
            _ => database.rows(cluster, client.member).ok().map(drop),
        });
        client
    }

    pub fn engine(&self) -> &str {
        match self.database {
            Database::Postgresql => "postgresql",
            Database::Mysql(setup, _) => setup.name,
            Database::Mongodb => "mongodb",
        }
    }

    fn dsn(&self, database: &str) -> String {
        let uri = self.cluster.member(self.member).direct();
        format!("{uri}{}dbname={database}", if uri.contains('?') { '&' } else { '?' })
    }

    fn sql(&self, statements: &str) -> String {
        administer(self.cluster, self.member, &format!("SET NAMES utf8mb4;\n{statements}"))
    }

    /// Evaluates a Python expression whose value is a list of lines.
    fn lines(&self, expression: &str) -> String {
        serde_json::from_value::<Vec<String>>(on(self.cluster, self.member, expression))
            .unwrap()
            .join("\n")
    }

    pub fn create_database(&self) {
        match self.database {
            Database::Postgresql => {
                drop(query(&self.dsn("postgres"), "create database app").unwrap())
            }
            Database::Mysql(..) => drop(self.sql("CREATE DATABASE app CHARSET utf8mb4")),
            Database::Mongodb => {}
        }
    }

    pub fn run(&self, steps: &[String]) {
        match self.database {
            _ if steps.is_empty() => {}
            Database::Postgresql => {
                let commands = steps.iter().flat_map(|step| ["-c", step]);
                succeeds(
                    psql().args([&self.dsn(DATABASE), "-bv", "ON_ERROR_STOP=1"]).args(commands),
                );
            }
            Database::Mysql(..) => {
                for step in steps {
                    self.sql(&format!("USE app;\nDELIMITER //\n{step} //"));
                }
            }
            Database::Mongodb => {
                let all = steps.join(", ");
                self.lines(&format!(
                    "(lambda client, app, bson, date: [{all}] and [])(client, app, \
                     __import__('bson'), __import__('datetime').datetime)"
                ));
            }
        }
    }

    /// The tables that can be restored alone. The others have names that do not begin with `t_`.
    pub fn tables(&self) -> Vec<String> {
        let names = match self.database {
            Database::Postgresql => query(
                &self.dsn(DATABASE),
                "select tablename from pg_tables where schemaname = 'public' order by 1",
            )
            .unwrap(),
            Database::Mysql(..) => self.sql("SHOW TABLES FROM app"),
            Database::Mongodb => self.lines("sorted(app.list_collection_names())"),
        };
        names.lines().filter(|name| name.starts_with("t_")).map(str::to_owned).collect()
    }

    pub fn rows(&self, table: &str) -> String {
        match self.database {
            Database::Postgresql => query(&self.dsn(DATABASE), &format!("table {table}")).unwrap(),
            Database::Mysql(..) => self
                .mysql_dump(&["--no-create-info", "--skip-triggers", DATABASE, table])
                .replace(table, ""),
            Database::Mongodb => self.lines(&format!(
                "[__import__('bson').encode(d).hex() for d in app['{table}'].find()]"
            )),
        }
    }

    /// All definitions and rows of a database.
    pub fn dump(&self, name: &str) -> String {
        match self.database {
            Database::Postgresql => {
                let dump = succeeds(
                    Command::new(program("pg_dump"))
                        .args(["--no-unlogged-table-data", &self.dsn(name)]),
                );
                // The WAL has a sequence's value 32 steps ahead. Each dump has a random key.
                without_lines(&dump, &["pg_catalog.setval(", "restrict "])
            }
            Database::Mysql(..) => {
                // Events of a copy are disabled. The log has no counter values that were skipped.
                let dump = self.mysql_dump(&["--routines", "--events", name]);
                let words = dump.split(' ').filter(|word| !word.starts_with("AUTO_INCREMENT="));
                Vec::from_iter(words)
                    .join(" ")
                    .replace("DISABLE ON SLAVE", "DISABLE")
                    .replace("DISABLE ON REPLICA", "DISABLE")
            }
            Database::Mongodb => self.lines(&format!(
                "({})(client['{name}'], __import__('bson'))",
                super::workload::resource("mongodb-dump.txt")
            )),
        }
    }

    /// A dump without what `--into` changes by design.
    pub fn as_copied(&self, dump: &str) -> String {
        match self.database {
            Database::Postgresql => dump.to_owned(),
            // MySQL prints the character set of a column only if a statement has named its collation.
            Database::Mysql(..) => dump.replace(" CHARACTER SET utf8mb4", ""),
            Database::Mongodb => without_lines(dump, &["expireAfterSeconds"]),
        }
    }

    fn mysql_dump(&self, arguments: &[&str]) -> String {
        let Database::Mysql(setup, _) = self.database else { unreachable!() };
        let own = setup.programs.as_ref().map(|dir| dir.with_file_name("bin/mysqldump"));
        let socket = self.cluster.member(self.member).dir.join(format!("run/{}.sock", setup.name));
        let mut command = Command::new(own.unwrap_or("mariadb-dump".into()));
        command.args([
            "--no-defaults",
            "--compact",
            "--hex-blob",
            "--skip-extended-insert",
            "--no-tablespaces",
        ]);
        succeeds(
            command.args(["--loose-set-gtid-purged=OFF", "--socket"]).arg(socket).args(arguments),
        )
    }
}
