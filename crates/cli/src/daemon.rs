//! `sempre run`: starts the agent, and passes signals to it.

use crate::{
    arguments::RunHow,
    connect::{self, Scene},
    fail::Fail,
    logs, privileges,
};
use std::{
    io::{self, IsTerminal, Read},
    path,
    sync::Arc,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{Notify, watch},
};

/// `sempre run`.
pub fn run(scene: &Scene, how: &RunHow) -> Result<(), Fail> {
    let config = scene.read_config()?;
    // It is read again, by then from another folder.
    let file = path::absolute(&scene.config).unwrap_or_else(|_| scene.config.clone());
    privileges::hurry();
    privileges::become_member(&config)?;
    logs::start(how.log_format);
    let name = config.name.clone();
    connect::block_on_threads(async {
        let (stop_in, stop) = watch::channel(false);
        let (database_in, database) = watch::channel(how.stop_database);
        if how.stop_with_input {
            let stop_in = stop_in.clone();
            // A thread, not a task: the runtime would wait for a read that never returns.
            std::thread::spawn(move || {
                while matches!(io::stdin().read(&mut [0; 64]), Ok(n) if n > 0) {}
                tracing::info!("the supervisor is gone, or wants all of this to end");
                database_in.send_replace(true);
                stop_in.send_replace(true);
            });
        }
        tokio::spawn(stop_on_signals(stop_in));
        let reload = Arc::new(Notify::new());
        tokio::spawn(reload_on_signals(reload.clone()));
        sempre_agent::run::run(config, file, stop, database, reload)
            .await
            .map_err(|error| Fail::agent(format!("{name} does not run"), &error))
    })
}

/// SIGTERM and SIGINT end the daemon.
async fn stop_on_signals(stop: watch::Sender<bool>) {
    signalled().await;
    stop.send_replace(true);
}

/// SIGHUP has the config file read again. In a terminal it means that this is gone, and ends the daemon as ever.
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
