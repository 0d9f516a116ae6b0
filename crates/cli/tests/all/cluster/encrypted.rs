//! TLS in a real cluster, including certificate changes.

use crate::common::{demo::Demo, psql, told, until};
use std::fs;

impl Demo {
    /// Runs a statement through the routing port. `words` overrides parts of the connection string.
    fn ask_with(&self, words: &str, sql: &str) -> (i32, String, String) {
        let dsn = self.text("read_write");
        let (account, place) = dsn.strip_prefix("postgresql://").unwrap().split_once('@').unwrap();
        let (user, password) = account.split_once(':').unwrap();
        let (address, _) = place.split_once('/').unwrap();
        let (host, port) = address.split_once(':').unwrap();
        let dsn = format!(
            "host={host} port={port} user={user} dbname=demo gssencmode=disable connect_timeout=10 {words}"
        );
        told(psql().env("PGPASSWORD", password).args([&dsn, "-c", sql]).output().unwrap())
    }

    fn run_sql(&self, words: &str, sql: &str) -> String {
        let (code, out, err) = self.ask_with(words, sql);
        assert_eq!(code, 0, "{words}: {err}");
        out.trim().to_owned()
    }
}

const SSL: &str = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";

mod smoke {
    use super::*;

    #[test]
    fn replication_uses_tls_and_client_tls_follows_policy() {
        let pair = Demo::start("d", &["--members", "2"]);
        let port = pair.ready["members"][0]["database_port"].as_u64().unwrap();
        let home = pair.home();
        let ca = home.join("m1/tls/ca.pem");

        // Every walsender uses TLS with the member's certificate.
        let senders = "select string_agg(application_name || ssl || client_dn, ',') \
             from pg_stat_replication left join pg_stat_ssl using (pid)";
        assert_eq!(pair.run_sql("", senders), "m2true/CN=m2");
        let direct = format!("host=127.0.1.1 port={port}");
        for role in ["sempre_replication replication=true", "sempre dbname=postgres"] {
            let (code, _, err) =
                pair.ask_with(&format!("{direct} user={role} sslmode=disable"), "IDENTIFY_SYSTEM");
            assert!(code != 0 && err.contains("pg_hba.conf rejects"), "{role}: {err}");
            let (code, _, err) =
                pair.ask_with(&format!("{direct} user={role} sslmode=require"), "IDENTIFY_SYSTEM");
            assert!(
                code != 0 && err.contains("requires a valid client certificate"),
                "{role}: {err}"
            );
        }

        // A new cluster offers TLS on the routed port. With `route_tls` off only the database's port does.
        assert_eq!(pair.run_sql("sslmode=require", SSL), "t");
        let (code, _, err) = pair.sempre(&["config", "set", "route_tls=off"]);
        assert_eq!(code, 0, "{err}");
        until("TLS is not offered", || (pair.run_sql("sslmode=prefer", SSL) == "f").then_some(()));
        let (code, _, err) = pair.ask_with("sslmode=require", SSL);
        assert!(code != 0 && err.contains("does not support SSL"), "{err}");
        let verified = format!("sslmode=verify-full sslrootcert={}", ca.display());
        assert_eq!(pair.run_sql(&format!("{direct} {verified}"), SSL), "t");
        let (code, _, err) = pair.sempre(&["config", "set", "client_tls=on"]);
        assert_eq!(code, 0, "{err}");
        until("TLS is offered", || (pair.ask_with(&verified, SSL).1.trim() == "t").then_some(()));

        // When a member's address changes, its certificate is reissued and the database keeps running.
        let start = "select pg_postmaster_start_time()";
        let before = pair.run_sql(&direct, start);
        let file = home.join("m1.toml");
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.replace("\"127.0.2.1\"", "\"127.0.2.1\", \"127.0.3.1\"")).unwrap();
        let agent = pair.ready["members"][0]["agent_pid"].as_i64().unwrap();
        sempre_test_support::process::signal(agent as i32, nix::sys::signal::Signal::SIGKILL)
            .unwrap();
        // The client verifies the new name, while the database still listens on the old address.
        let renewed = format!("host=127.0.3.1 hostaddr=127.0.1.1 port={port} {verified}");
        until("the certificate names the new address", || {
            (pair.ask_with(&renewed, SSL).1.trim() == "t").then_some(())
        });
        assert_eq!(pair.run_sql(&renewed, start), before, "the database was restarted");
        assert_eq!(pair.run_sql("", senders), "m2true/CN=m2");

        // Commands use TLS and verify the member.
        let own = fs::read(&ca).unwrap();
        let foreign = sempre_net::Authority::new("demo", "0123456789abcdef").unwrap();
        fs::write(&ca, foreign.cert_pem()).unwrap();
        let (code, _, err) = pair.sempre(&["pause"]);
        assert!(code == 4 && err.contains("certificate"), "{code}: {err}");
        fs::remove_file(&ca).unwrap();
        let (code, _, err) = pair.sempre(&["pause"]);
        assert!(code != 0 && err.contains("cannot verify the members"), "{code}: {err}");
        fs::write(&ca, own).unwrap();
        let (code, _, err) = pair.sempre(&["pause"]);
        assert_eq!(code, 0, "{err}");
    }
}
