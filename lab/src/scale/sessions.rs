//! Many mostly idle client connections at the rig's endpoint, as in an application's pools.

use crate::{
    client::{CONNECT_TIMEOUT, Target},
    dataset,
    engine::Engine,
    mongodb::client::{Client, Request},
    rig::{self, Rig},
    station::{Station, Task},
    topology::APP,
    usage,
};
use anyhow::Result;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::sleep;

/// The interval between the queries of a session, and between its attempts to connect.
const PERIOD: Duration = Duration::from_secs(3);
/// One in this many sessions reads a table. The others only test their connection.
const READERS_ONE_IN: u64 = 10;

#[derive(Debug, Default)]
struct Counters {
    open: AtomicU64,
    lost: AtomicU64,
}

/// The connections. Dropping the value closes them.
#[derive(Debug)]
pub struct Sessions {
    count: u64,
    counters: Arc<Counters>,
    pymongo: Option<Client>,
    _tasks: Vec<Task<()>>,
    /// A thread of their own, so that logins do not delay the writers.
    _station: Station,
}

impl Sessions {
    /// Begins to open `count` connections. One that is lost is opened again.
    pub fn start(rig: &dyn Rig, count: u64) -> Result<Self> {
        let (station, counters) = (rig.base().topology.station(APP)?, Arc::<Counters>::default());
        let start = |number| {
            let delay = PERIOD.mul_f64(number as f64 / count as f64);
            let query = match number % READERS_ONE_IN {
                0 => format!("select id from {}", dataset::MARKER),
                _ => "select 1".to_owned(),
            };
            station.spawn(keep_open(rig.endpoint(), query, delay, Arc::clone(&counters)))
        };
        let tasks = match rig.base().engine {
            Engine::Mongodb => Vec::new(),
            _ => (0..count).map(start).collect(),
        };
        Ok(Self { count, counters, pymongo: None, _tasks: tasks, _station: station })
    }

    /// Waits until all connections are open.
    pub async fn wait_open(&mut self, rig: &dyn Rig, deadline: Duration) -> Result<()> {
        let count = self.count;
        if rig.base().engine == Engine::Mongodb {
            // PyMongo does not notice that an idle connection is lost, so it gets a new pool.
            self.pymongo = None;
            let uri = format!("{}&minPoolSize={count}&maxPoolSize={count}", rig.mongodb_uri(None)?);
            self.pymongo.insert(Client::start(rig.base())?).run(&uri, &Request::admin("ping"))?;
        }
        let open = || match &self.pymongo {
            Some(client) => usage::descriptors(client.pid()),
            None => self.counters.open.load(Relaxed),
        };
        let what = format!("{count} connections are open");
        rig::wait_until(&what, deadline, async || open() >= count).await
    }

    /// The number of SQL sessions that were lost since the previous call.
    pub async fn take_lost(&self) -> u64 {
        // A session notices its loss with its next query.
        sleep(PERIOD).await;
        self.counters.lost.swap(0, Relaxed)
    }
}

async fn keep_open(target: Target, query: String, delay: Duration, counters: Arc<Counters>) {
    sleep(delay).await;
    loop {
        if let Ok(mut session) = target.connect("lab-pool", CONNECT_TIMEOUT).await {
            counters.open.fetch_add(1, Relaxed);
            while session.query(&query).await.is_ok() || session.is_open().await {
                sleep(PERIOD).await;
            }
            counters.open.fetch_sub(1, Relaxed);
            counters.lost.fetch_add(1, Relaxed);
        }
        sleep(PERIOD).await;
    }
}
