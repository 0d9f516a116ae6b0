//! Tests that MySQL's client programs give the same output with and without routing. They must be
//! installed next to `mysqld`. `scripts/mysql.sh` installs them or completes an installation.

use crate::{
    common::{stderr, stdout},
    mysql_server::{MySql, before, two},
    servers::{MariaDb, program, program_fed, routed},
};
use std::{
    io::{Seek, Write},
    net::SocketAddr,
    path::PathBuf,
    process::Output,
};

const APP: [&str; 2] = ["-uapp", "-psecret"];

/// Various statements, including the client commands `\G` and `\x` (reset the session).
const STATEMENTS: &str = r"use app;
create table n (id int primary key auto_increment, what varchar(20));
insert into n (what) values ('one'), ('two'), (null);
select row_count(), last_insert_id();
update n set what = 'three' where id > 1;
select * from n\G
drop table if exists nothing;
show warnings;
set @mine = 5;
select @mine + 1;
\x
select @mine, database();
drop table app.n;";

/// The kinds of objects that a dump can contain.
const KEPT: &str = "create database kept; use kept;
create table t (id int primary key auto_increment, what varchar(50), bytes varbinary(9));
create trigger loud before insert on t for each row set new.what = upper(new.what);
create function twice(n int) returns int deterministic return n * 2;
create event later on schedule every 1 year starts '2037-01-01' do delete from t;
create view doubled as select twice(id) as n from t;
delimiter //
create procedure add_two() begin
  insert into t (what) values ('a');
  insert into t (what) values ('b');
end//
delimiter ;
call add_two();
insert into t (what, bytes) values (_utf8mb4 x'C3BC', x'00FF27');";

/// A file or directory of the MySQL installation.
fn own(path: &str) -> String {
    let mysqld = std::env::var_os("SEMPRE_MYSQLD").expect("SEMPRE_MYSQLD names a mysqld");
    let mysqld = PathBuf::from(mysqld);
    let installed = mysqld.ancestors().nth(2).expect("a folder above that of the server");
    installed.join(path).display().to_string()
}

/// Arguments that make the `mysql` client run `text`.
fn asking<'a>(options: &[&'a str], text: &'a str) -> Vec<&'a str> {
    // Newer versions may ignore commands such as `\G` by default. Older ones do not have the
    // option.
    [options, &["--loose-commands", "-e", text]].concat()
}

/// The direct and the routed address of one server.
struct Addresses {
    direct: SocketAddr,
    routed: SocketAddr,
}

impl Addresses {
    /// Runs a program against both addresses, asserts equal output, and returns it.
    async fn same(&self, name: &str, arguments: &[&str]) -> Output {
        let name = own(&format!("bin/{name}"));
        let direct = program(&name, self.direct, arguments).await;
        let routed = program(&name, self.routed, arguments).await;
        assert_eq!(routed, direct, "{arguments:?}");
        routed
    }

    async fn statements(&self, login: &[&str]) {
        // Without compression support, the client falls back to an uncompressed connection.
        let options = ["-t", "-vv", "--compression-algorithms=zstd,uncompressed"];
        let options = [login, &options].concat();
        let out = self.same("mysql", &asking(&options, STATEMENTS)).await;
        assert!(stdout(&out).contains("Rows matched: 2  Changed: 2  Warnings: 0"), "{out:?}");
        let out = self.same("mysql", &asking(login, "select 1; select * from app.none")).await;
        assert!(stderr(&out).contains("ERROR 1146 (42S02) at line 1: "), "{out:?}");
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("rows");
        std::fs::write(&file, (1..=100_000).map(|line| format!("{line}\n")).collect::<String>())
            .unwrap();
        let load = format!(
            "create temporary table app.l (a int); load data local infile '{}' into table app.l; \
             select sum(a) from app.l",
            file.display()
        );
        let options = [login, &["-vv", "--local-infile=1"]].concat();
        let out = self.same("mysql", &asking(&options, &load)).await;
        let output = stdout(&out);
        assert!(output.contains("Records: 100000  Deleted: 0") && output.contains("5000050000"));
    }

    /// Logins with correct, wrong, unencrypted and expired passwords.
    async fn logins(&self, public_key: &str) {
        let mysql = own("bin/mysql");
        let users = "create user plain@'%' identified by 'secret'; \
                     create user late@'%' identified by 'secret' password expire";
        stdout(&program(&mysql, self.direct, &asking(&APP, users)).await);
        for (password, used) in [("-pwrong", "YES"), ("--skip-password", "NO")] {
            let out = self.same("mysql", &asking(&["-uapp", password], "select 1")).await;
            let output = stderr(&out);
            assert!(
                output.contains("ERROR 1045 (28000): Access denied for user 'app'@"),
                "{output}"
            );
            assert!(output.contains(&format!("(using password: {used})")), "{output}");
        }
        // Without TLS, the client needs the server's key until the server has cached the password.
        let who = "select current_user()";
        let plain = ["-uplain", "-psecret", "--ssl-mode=DISABLED", "-N"];
        let out = self.same("mysql", &asking(&plain, who)).await;
        assert!(stderr(&out).contains("ERROR 2061"), "{out:?}");
        let file = format!("--server-public-key-path={public_key}");
        let pinned = [&plain[..], &[&file]].concat();
        assert_eq!(stdout(&program(&mysql, self.routed, &asking(&pinned, who)).await), "plain@%");
        // The password is now cached, and the router requires no more than the server does.
        assert_eq!(stdout(&self.same("mysql", &asking(&plain, who)).await), "plain@%");
        stdout(&program(&mysql, self.direct, &asking(&APP, "flush privileges")).await);
        let with_key = [&plain[..], &["--get-server-public-key"]].concat();
        for _ in 0..2 {
            let out = program(&mysql, self.routed, &asking(&with_key, who)).await;
            assert_eq!(stdout(&out), "plain@%");
        }
        // An expired password permits only a password change.
        let late = ["-ulate", "-psecret", "-N"];
        let out = self.same("mysql", &asking(&late, who)).await;
        assert!(!out.status.success(), "{out:?}");
        let late = [&late[..], &["--connect-expired-password"]].concat();
        let out = self.same("mysql", &asking(&late, who)).await;
        assert!(stderr(&out).contains("ERROR 1820"), "{out:?}");
        let change = "alter user user() identified by 'another'; \
                      set @a = 1; select current_user(), @a";
        let out = program(&mysql, self.routed, &asking(&late, change)).await;
        assert_eq!(stdout(&out), "late@%\t1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MySQL"]
async fn mysql_client_output_is_unchanged_by_routing() {
    let server = tokio::task::spawn_blocking(|| MySql::new("old")).await.unwrap();
    let routed = before([&server]);
    let addresses = Addresses { direct: server.address(), routed: routed.address };
    // The server has not cached this password, so it needs full authentication.
    let encrypted = [&APP[..], &["--ssl-mode=REQUIRED", "-N"]].concat();
    let cipher = asking(&encrypted, "show session status like 'Ssl_cipher'");
    let cipher = stdout(&program(&own("bin/mysql"), routed.address, &cipher).await);
    assert!(cipher.starts_with("Ssl_cipher\t"), "{cipher}");
    addresses.statements(&APP).await;
    addresses.logins(&server.public_key()).await;
    let status = [&APP[..], &["status"]].concat();
    let status = program(&own("bin/mysqladmin"), routed.address, &status).await;
    assert!(stdout(&status).starts_with("Uptime: "), "{status:?}");
}

/// Arguments for a full dump of the database `kept`, with one additional option.
fn dump(option: &str) -> Vec<&str> {
    let what = ["--single-transaction", "--routines", "--triggers", "--events"];
    [&APP[..], &[option], &what, &["--skip-dump-date", "--databases", "kept"]].concat()
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MySQL"]
    async fn a_dump_is_the_same_and_can_be_restored() {
        let [old, new] = two().await;
        let (from, to) = (before([&old]), before([&new]));
        let (mysql, mysqldump) = (own("bin/mysql"), own("bin/mysqldump"));
        stdout(&program(&mysql, from.address, &asking(&APP, KEPT)).await);
        let addresses = Addresses { direct: old.address(), routed: from.address };
        // Include the binary log position and the GTID set.
        let taken = addresses.same("mysqldump", &dump("--source-data=2")).await;
        let text = stdout(&taken);
        for part in ["GTID_PURGED", "SOURCE_LOG_FILE", "`loud`", "`twice`", "`later`", "`add_two`"]
        {
            assert!(text.contains(part), "{part} is missing: {text}");
        }
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&taken.stdout).unwrap();
        file.rewind().unwrap();
        stdout(&program_fed(&mysql, to.address, &APP, file.into()).await);
        let all = dump("--set-gtid-purged=OFF");
        let there = program(&mysqldump, old.address(), &all).await;
        let here = program(&mysqldump, to.address, &all).await;
        assert_eq!(stdout(&here), stdout(&there));
    }

    /// Since version 9, MySQL's programs need a plugin to log in to MariaDB, which some installations
    /// lack.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MySQL and mysql_native_password"]
    async fn mysql_programs_work_with_routed_mariadb() {
        let server = tokio::task::spawn_blocking(|| MariaDb::new("old")).await.unwrap();
        let routed = routed(&server);
        let direct = ([127, 0, 0, 1], server.port).into();
        let addresses = Addresses { direct, routed: routed.address };
        let plugins = format!("--plugin-dir={}", own("lib/mysql/plugin"));
        let login = [&APP[..], &[plugins.as_str()]].concat();
        let out = addresses.same("mysql", &asking(&login, "do 1")).await;
        assert!(out.status.success(), "{out:?}");
        addresses.statements(&login).await;
        let dump = ["--single-transaction", "--no-tablespaces", "--skip-dump-date", "app", "t"];
        addresses.same("mysqldump", &[&login[..], &dump].concat()).await;
    }
}
