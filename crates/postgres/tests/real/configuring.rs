//! Tests that the server applies the generated configuration.

use crate::servers::{Server, client, member, temp_dir, until};
use anyhow::{Context, Result};
use nix::sys::resource::{Resource, setrlimit};
use sempre_fs_util::rotate_log;
use sempre_model::cluster_state::SyncSet;
use sempre_postgres::{Error, check_parameter, parameters::Configuration};
use sempre_wire::pg::{listeners::ANNOUNCE, state::STATE_QUERY};
use std::{collections::BTreeMap, fs};

#[tokio::test]
async fn state_query_of_a_router_counts_as_open_work() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let settings = server.primary_settings();
    let session = server.start(&settings).await?;
    session.execute("CREATE ROLE app LOGIN PASSWORD 'app'").await?;
    let (router, before) = (client(&server, "app").await?, session.clock().await?);
    router.batch_execute(ANNOUNCE).await?;
    until("a listener's lock is ignored", async || Ok(session.open_work().await?.is_empty()))
        .await?;
    // A slow query with the same beginning.
    let first_part = str::from_utf8(STATE_QUERY)?.split_inclusive(')').next().context("no part")?;
    let slow = format!("{first_part} select pg_sleep(60)");
    let counted =
        until("it is counted", async || Ok(session.client_counts(Some(before)).await? == (1, 1)));
    tokio::select! {
        ended = router.batch_execute(&slow) => panic!("{ended:?}"),
        counted = counted => counted,
    }
}

#[tokio::test]
async fn clients_connect_only_while_admitted() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let mut settings = server.primary_settings();
    settings.admitted = false;
    let session = server.start(&settings).await?;
    session.execute("CREATE ROLE app LOGIN PASSWORD 'app'").await?;

    let refused = client(&server, "app").await.unwrap_err();
    let refused = format!("{:?}", refused.root_cause());
    assert!(refused.contains("pg_hba.conf rejects"), "{refused}");
    assert_eq!(session.client_counts(None).await?, (0, 0));

    settings.admitted = true;
    server.reconfigure(&session, &settings).await?;
    until("the client is let in", async || client(&server, "app").await.map(|_| true)).await?;
    let inside = client(&server, "app").await?;
    until("it is counted", async || Ok(session.client_counts(None).await? == (1, 0))).await?;
    let before = session.clock().await?;
    inside.batch_execute("BEGIN").await?;
    assert_eq!(session.client_counts(None).await?, (1, 1));
    assert_eq!(session.client_counts(Some(before)).await?, (1, 0), "it began later");
    assert_eq!(session.client_counts(Some(session.clock().await?)).await?, (1, 1));
    // The client lines do not apply to sempre's roles.
    let error = format!("{:?}", client(&server, "sempre").await.unwrap_err().root_cause());
    assert!(error.contains("pg_hba.conf rejects"), "{error}");

    let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'";
    session.execute(terminate).await?;
    until("it is gone", async || Ok(inside.is_closed())).await?;

    // Once the server reports that it admits clients, it rejects none.
    for _ in 0..20 {
        settings.admitted = false;
        server.reconfigure(&session, &settings).await?;
        until("clients are refused", async || Ok(!server.instance.admits_clients().await)).await?;
        let refused = client(&server, "app").await.err().context("the client was admitted")?;
        assert!(format!("{refused:?}").contains("pg_hba.conf"), "{refused:?}");
        settings.admitted = true;
        server.reconfigure(&session, &settings).await?;
        until("clients are let in", async || Ok(server.instance.admits_clients().await)).await?;
        client(&server, "app").await?;
    }

    settings.hba = vec!["host all nobody all reject".into()];
    server.reconfigure(&session, &settings).await?;
    until("the shared lines apply", async || Ok(client(&server, "app").await.is_err())).await
}

#[tokio::test]
async fn managed_settings_take_effect_and_override_others() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let data = server.instance.layout.data_dir.clone();
    let own = fs::read_to_string(data.join("postgresql.conf"))?;
    fs::write(
        data.join("postgresql.conf"),
        format!(
            "{own}\nport = 1\nwork_mem = '7MB'\nwal_keep_size = 1GB\nsynchronous_commit = off\n"
        ),
    )?;
    fs::write(data.join("postgresql.auto.conf"), "synchronous_standby_names = '*'\nport = 2\n")?;
    let mut settings = server.primary_settings();
    settings.parameters.insert("log_statement".into(), r"ddl".into());
    settings.parameters.insert("application_name".into(), r"it's a \n".into());
    let session = server.start(&settings).await?;
    for (name, wanted) in [
        ("port", server.instance.port.to_string().as_str()),
        ("work_mem", "7MB"),
        ("wal_keep_size", "1GB"),
        ("wal_log_hints", "on"),
        ("cluster_name", "a"),
        ("restart_after_crash", "off"),
        ("synchronous_standby_names", ""),
        ("wal_retrieve_retry_interval", "100ms"),
    ] {
        let sql = format!(
            "DO $$BEGIN IF current_setting('{name}') <> '{wanted}' \
             THEN RAISE '{name} is %', current_setting('{name}'); END IF; END$$"
        );
        session.execute(&sql).await?;
    }
    let sql = "DO $$BEGIN ASSERT (SELECT setting FROM pg_file_settings \
               WHERE name = 'synchronous_commit' ORDER BY seqno DESC LIMIT 1) = 'on'; END$$";
    session.execute(sql).await?;
    assert!(!fs::read_to_string(data.join("postgresql.auto.conf"))?.contains("port"));
    assert!(!server.instance.write_config(&settings).await?.any(), "nothing changed");

    // An invalid value is an error, unlike a value that waits for a restart.
    let auto_conf = data.join("postgresql.auto.conf");
    let correct = fs::read_to_string(&auto_conf)?;
    for (line, expected) in [
        ("shared_buffers = 128M", Some("invalid value of shared_buffers")),
        ("maintenance_work_mem = 128M", Some("invalid value of maintenance_work_mem")),
        ("default_text_search_config = 'public.elsewhere'", None),
        ("max_files_per_process = 999", None),
    ] {
        fs::write(&auto_conf, format!("{correct}\n{line}\n"))?;
        let errors = session.settings().await?.errors;
        assert_eq!(errors.first().map(|it| it.error.as_str()), expected, "{line}");
    }
    fs::write(&auto_conf, correct)?;

    // ALTER SYSTEM on a managed parameter is undone.
    session.execute("ALTER SYSTEM SET synchronous_standby_names = 'nobody'").await?;
    let changed = server.instance.write_config(&settings).await?;
    assert_eq!(changed.removed, ["synchronous_standby_names"]);

    // The sync set in effect.
    settings.sync = SyncSet { members: [member("b"), member("c-1")].into(), k: 1 };
    server.reconfigure(&session, &settings).await?;
    until("the sync set is in force", async || {
        Ok(session.observe().await?.sync == Some(settings.sync.clone()))
    })
    .await?;

    settings.parameters.insert("max_connections".into(), "30".into());
    server.reconfigure(&session, &settings).await?;
    until("it waits for a restart", async || {
        Ok(session.pending_restart().await? == ["max_connections"])
    })
    .await?;

    // Values that PostgreSQL itself rejects.
    for (name, value, words) in [
        ("work_mem", "much", "invalid value"),
        ("no_such_thing", "1", "unrecognized"),
        ("port", "1", "managed by sempre"),
    ] {
        let parameters = BTreeMap::from([(name.to_owned(), value.to_owned())]);
        let error = server.instance.check_parameters(&parameters).await.unwrap_err().to_string();
        assert!(error.contains(words) && error.contains(name), "{error}");
    }
    check_parameter("work_mem", "8MB")?;
    let right = BTreeMap::from([("work_mem".to_owned(), "8MB".to_owned())]);
    server.instance.check_parameters(&right).await?;
    settings.parameters.insert("fsync".into(), "off".into());
    assert!(matches!(server.instance.write_config(&settings).await, Err(Error::Parameter(_))));
    Ok(())
}

#[tokio::test]
async fn suspended_parameter_returns_after_alter_system_has_rewritten_its_file() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let session = server.start(&server.primary_settings()).await?;
    session.execute("ALTER SYSTEM SET restore_command = 'false'").await?;
    assert!(server.instance.suspend_restore_command(true)?);
    session.execute("ALTER SYSTEM SET work_mem = '5MB'").await?;
    assert!(!server.instance.suspend_restore_command(true)?);
    assert!(server.instance.suspend_restore_command(false)?);
    let file = server.instance.layout.data_dir.join("postgresql.auto.conf");
    let text = std::fs::read_to_string(file)?;
    assert!(text.ends_with("restore_command = 'false'\nwork_mem = '5MB'\n"), "{text}");
    Ok(())
}

#[tokio::test]
async fn trial_start_rejects_what_would_stop_the_server_or_its_sessions() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let session = server.start(&server.primary_settings()).await?;
    // An override on this member must not hide a value that fails on the others.
    session.execute("ALTER SYSTEM SET shared_preload_libraries = 'auto_explain'").await?;
    let instance = &server.instance;
    let check = async |settings: &str, rules: &str| {
        let pairs = settings.split_whitespace().filter_map(|setting| setting.split_once('='));
        let parameters = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let next = Configuration { parameters, rules: rules.to_owned() };
        let changed = next.changed_from(&BTreeMap::new());
        let overridden = instance.overridden(&changed);
        assert_eq!(overridden.is_empty(), !settings.contains("shared_preload"), "{settings}");
        instance.check_change(&next, server.encryption, &changed).await
    };
    // With `vm.overcommit_memory = 1`, the kernel would grant the 7 TB, and the server would fill
    // the machine's memory with buffer headers.
    setrlimit(Resource::RLIMIT_AS, 1 << 40, 1 << 40)?;
    for (settings, cause) in [
        ("shared_preload_libraries=auto_explain,missing", "\"missing\""),
        ("session_preload_libraries=missing", "\"missing\""),
        ("local_preload_libraries=auto_explain", "plugins/auto_explain"),
        ("shared_preload_libraries=auto_explain auto_explain.log_format=csv", "log_format"),
        ("max_connections=3", "superuser_reserved_connections"),
        ("shared_buffers=7TB", "shared memory"),
        ("ssl_min_protocol_version=TLSv1.3 ssl_max_protocol_version=TLSv1.2", "protocol version"),
        ("ssl_key_file=PG_VERSION", "private key"),
        ("unix_socket_permissions=0400", "agent cannot connect"),
        ("work_mem=1mb", "Valid units"),
        ("include=other.conf", "unrecognized"),
    ] {
        let rejection = check(settings, "").await?.context(settings)?;
        assert!(!rejection.in_rules && rejection.reason.contains(cause), "{rejection:?}");
    }
    for rule in ["host all all all md5 map=x", "local all all ldap", "host all all all peer"] {
        let rejection = check("", rule).await?.context(rule)?;
        assert!(rejection.in_rules && rejection.reason.contains(rule), "{rejection:?}");
    }
    let good = "session_preload_libraries=auto_explain wal_level=logical app.name=x";
    assert_eq!(check(good, "hostssl all all all cert").await?, None);
    assert_eq!(fs::read_dir(instance.layout.config_dir.join("trial"))?.count(), 0);
    assert!(session.is_primary().await?);
    Ok(())
}

#[tokio::test]
async fn logical_slot_keeps_wal_level_from_being_lowered() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let mut settings = server.primary_settings();
    settings.parameters.insert("wal_level".into(), "logical".into());
    let session = server.start(&settings).await?;
    session.execute("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')").await?;
    server.stop();
    let session = server.start(&server.primary_settings()).await?;
    assert_eq!(session.logical_slots().await?.len(), 1);
    Ok(())
}

#[tokio::test]
async fn log_tail_explains_a_failed_start() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let mut settings = server.primary_settings();
    settings.parameters.insert("shared_preload_libraries".into(), "no_such_library".into());
    let error = server.start(&settings).await.err().expect("it cannot start").to_string();
    assert!(error.contains("no_such_library"), "{error}");
    assert!(server.instance.tail_log(3).len() <= 3);
    Ok(())
}

#[tokio::test]
async fn log_is_rotated_while_the_server_runs() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let settings = server.primary_settings();
    let session = server.start(&settings).await?;
    let log = server.instance.layout.log_file.clone();
    let said = fs::metadata(&log)?.len();
    rotate_log(&log, said - 1)?.context("it has said nothing")?;
    let error = session.execute("SELECT no_such_column").await.unwrap_err().to_string();
    assert!(error.contains("no_such_column"), "{error}");

    let text = fs::read_to_string(&log)?;
    assert!(text.contains("no_such_column"), "{text}");
    assert!(!text.contains('\0'), "the log has a hole");
    let tail = server.instance.tail_log(100).join("\n");
    assert!(tail.contains("ready to accept") && tail.contains("no_such_column"), "{tail}");
    Ok(())
}
