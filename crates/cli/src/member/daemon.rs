//! `sempre run`: starts the agent, and passes signals to it.

use crate::{
    arguments::RunArgs,
    connect::{self, GlobalOptions},
    engines, logs, privileges,
    terminal::fail::Fail,
};
use sempre_agent::daemon::{self, Stop};
use sempre_member::MemberDir;
use std::{
    io::{self, IsTerminal, Read},
    path,
    sync::Arc,
    time::Duration,
};
use tokio::{
    process::Command,
    signal::unix::{SignalKind, signal},
    sync::{Notify, watch},
};

/// The longest wait for systemd to say whether the machine shuts down.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(2);

/// `sempre run`.
pub fn run(global: &GlobalOptions, how: &RunArgs) -> Result<(), Fail> {
    let config = global.read_config()?;
    // A reload reads the file after the working directory has changed.
    let file = path::absolute(&global.config).unwrap_or_else(|_| global.config.clone());
    // Root would create the data directory again, which may have moved.
    sempre_agent::setup::refuse_left(&MemberDir::new(&config))?;
    privileges::raise_priority();
    let _device_helper = crate::member::device_helper::start(&config, &file)?;
    let address_helper = privileges::become_agent(&config)?;
    logs::start(how.log_format);
    let name = config.name.clone();
    connect::block_on_threads(async {
        let (stop_in, stop) = watch::channel(None);
        if how.stop_with_input {
            let stop_in = stop_in.clone();
            // A thread, not a task: the runtime would wait for a read that never returns.
            std::thread::spawn(move || {
                while matches!(io::stdin().read(&mut [0; 64]), Ok(n) if n > 0) {}
                tracing::info!("standard input was closed; stopping the member and its database");
                stop_in.send_replace(Some(Stop::Cluster));
            });
        }
        tokio::spawn(stop_on_signals(stop_in, how.stop_database, MemberDir::new(&config)));
        let reload = Arc::new(Notify::new());
        tokio::spawn(reload_on_signals(reload.clone()));
        daemon::run(engines::driver, config, file, stop, reload, address_helper)
            .await
            .map_err(|error| Fail::agent(format!("could not run {name}"), &error))
    })
}

/// SIGTERM and SIGINT end the daemon.
async fn stop_on_signals(stop: watch::Sender<Option<Stop>>, stop_database: bool, dir: MemberDir) {
    signalled().await;
    let stop_database = stop_database || dir.has_left();
    // In a container, every process ends with process 1.
    let how = if stop_database || std::process::id() == 1 { Stop::Member } else { reason().await };
    stop.send_modify(|stop| *stop = stop.or(Some(how)));
}

/// Asks systemd whether the machine shuts down, or only this service stops.
async fn reason() -> Stop {
    let mut systemctl = Command::new("systemctl");
    let asked = systemctl.arg("is-system-running").kill_on_drop(true).output();
    let output = tokio::time::timeout(SYSTEMD_TIMEOUT, asked).await.ok().and_then(Result::ok);
    let state = output.map(|output| output.stdout).unwrap_or_default();
    match state.trim_ascii() {
        b"stopping" => Stop::Member,
        b"" | b"unknown" if path::Path::new("/run/systemd/system").exists() => Stop::Unknown,
        _ => Stop::Agent,
    }
}

/// SIGHUP reloads the config file. In a terminal it signals a hangup, and stops the daemon.
pub async fn reload_on_signals(reload: Arc<Notify>) {
    if io::stdin().is_terminal() || io::stderr().is_terminal() {
        return;
    }
    let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
    while hangup.recv().await.is_some() {
        reload.notify_one();
    }
}

/// Returns at the first SIGTERM or SIGINT.
pub async fn signalled() {
    let (Ok(mut terminate), Ok(mut interrupt)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        // Without handlers the signals end the process by themselves.
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}
