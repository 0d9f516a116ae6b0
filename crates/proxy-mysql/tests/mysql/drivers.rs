//! Tests with third-party drivers. Each exercises its features, and continues in the same session
//! after the primary has changed. `scripts/drivers.sh` installs them.

use crate::{
    common::{fail_over_to, stdout, until},
    mysql_server::{self, MySql},
    servers::*,
};
use sempre_proxy_mysql::MySqlSettings;
use std::{
    env,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Where scripts/drivers.sh installs them.
fn drivers() -> PathBuf {
    env::var_os("SEMPRE_DRIVERS").map_or_else(|| "/var/tmp/sempre-drivers".into(), PathBuf::from)
}

fn check_driver(script: &str, interpreter: &Path) {
    let pair = pair();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _inside = runtime.enter();
    let routed = routed(&pair.old);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/mysql").join(script);
    let mut child = Command::new(interpreter)
        .arg(path)
        .arg(routed.address.port().to_string())
        .env("NODE_PATH", drivers().join("node_modules"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("{script}: {error}; run scripts/drivers.sh"));
    let mut input = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut output = || input.next().and_then(Result::ok);
    let ready = output();
    if ready.is_some() {
        fail_over_to(&routed, pair.new.target());
        child.stdin.take().unwrap().write_all(b"go\n").unwrap();
    }
    let done = output();
    child.wait().unwrap();
    let output = [ready.as_deref(), done.as_deref()];
    assert_eq!(output, [Some("ready"), Some("done")], "{script} failed; it says why above");
}

#[test]
#[ignore = "needs client drivers"]
fn pymysql_works_and_keeps_its_session() {
    check_driver("pymysql_driver.py", &drivers().join("bin").join("python"));
}

#[test]
#[ignore = "needs client drivers"]
fn mysql2_works_and_keeps_its_session() {
    check_driver("mysql2_driver.js", Path::new("node"));
}

/// Uses `caching_sha2_password`, first over TLS. The server then caches the password and accepts
/// the fast proof without TLS.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MySQL"]
async fn drivers_log_in_to_mysql() {
    const PYTHON: &str = "import os, pymysql
tls = {'ssl': {'verify_mode': False}} if os.environ['TLS'] else {'ssl_disabled': True}
cursor = pymysql.connect(host='127.0.0.1', port=int(os.environ['PORT']), user='app', password='secret', **tls).cursor()
cursor.execute('select @@report_host')
print(cursor.fetchone()[0])";
    const NODE: &str = "const ssl = process.env.TLS ? { rejectUnauthorized: false } : undefined;
const conn = require('mysql2').createConnection({ host: '127.0.0.1', port: process.env.PORT, user: 'app', password: 'secret', ssl });
conn.execute('select @@report_host h', (error, rows) => { console.log(error ?? rows[0].h); conn.end(); });";
    const PINNED: &str = "const mysql = require('mysql2'), serverPublicKey = require('fs').readFileSync(process.env.KEY);
const authPlugins = { caching_sha2_password: mysql.authPlugins.caching_sha2_password({ serverPublicKey }) };
const conn = mysql.createConnection({ host: '127.0.0.1', port: process.env.PORT, user: 'open', password: 'secret', authPlugins });
conn.query('select @@report_host h', (error, rows) => { console.log(error ?? rows[0].h); conn.end(); });";
    // It ends after a migration, for which the router has to log in again.
    const FETCHES: &str = "const options = \
         { host: '127.0.0.1', port: process.env.PORT, user: 'open', password: 'secret', allowPublicKeyRetrieval: true };
const conn = require('mysql2').createConnection(options);
const ask = () => conn.query('select connection_id() id, @@report_host h', (error, rows) => {
  if (!error && rows[0].id === conn.threadId) return setTimeout(ask, 10);
  console.log(error ?? rows[0].h); conn.end(); });
ask();";
    let server = MySql::new("only");
    let routed = mysql_server::before([&server]);
    let scripts = [(drivers().join("bin/python"), ["-c", PYTHON]), ("node".into(), ["-e", NODE])];
    for tls in ["yes", ""] {
        for (interpreter, script) in &scripts {
            let mut command = Command::new(interpreter);
            command.args(script).env("NODE_PATH", drivers().join("node_modules"));
            command.env("TLS", tls).env("PORT", routed.address.port().to_string());
            assert_eq!(stdout(&command.output().unwrap()), "only", "{interpreter:?}, TLS: {tls}");
        }
    }
    assert_eq!(server_of(&mut connect(routed.address).await).await, "only");

    let asks = MySqlSettings { ask_passwords: true, ..MySqlSettings::default() };
    let routed = routed_with(asks, server.target());
    let node = |script: &str| {
        let mut node = Command::new("node");
        node.args(["-e", script]).env("NODE_PATH", drivers().join("node_modules"));
        node.env("KEY", server.public_key()).env("PORT", routed.address.port().to_string());
        stdout(&node.output().unwrap())
    };
    // A client with the server's key encrypts for the server, whether the server needs the password
    // (the first time) or not.
    assert_eq!([node(PINNED), node(PINNED)], ["only", "only"]);
    until("they have left", || routed.stats().open == 0).await;
    std::thread::scope(|scope| {
        let fetches = scope.spawn(|| node(FETCHES));
        while !fetches.is_finished() && routed.router.clients().iter().all(|c| c.backend.is_none())
        {
            std::thread::yield_now();
        }
        fail_over_to(&routed, server.target());
        assert_eq!(fetches.join().unwrap(), "only");
    });
}
