//! Sessions that listen for notifications, at a switchover and at a crash.

use crate::common::{
    cluster::{Cluster, data, query},
    until,
    writer::connect,
};
use std::{
    collections::BTreeSet,
    future::poll_fn,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio_postgres::{AsyncMessage, NoTls};

/// What the listener has received.
#[derive(Default)]
struct Received {
    payloads: BTreeSet<String>,
    /// The error that ended its connection.
    error: Option<String>,
}

async fn listen(address: &str, received: Arc<Mutex<Received>>) -> tokio_postgres::Client {
    let (client, mut connection) = tokio_postgres::connect(address, NoTls).await.unwrap();
    tokio::spawn(async move {
        while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
            let mut received = received.lock().unwrap();
            match message {
                Ok(AsyncMessage::Notification(it)) => {
                    received.payloads.insert(it.payload().to_owned());
                }
                Ok(_) => {}
                Err(error) => {
                    received.error = Some(format!("{error:?}"));
                    return;
                }
            }
        }
    });
    client.batch_execute("listen changes").await.unwrap();
    client
}

/// Sends notifications until `stop` is set, and returns those that were acknowledged.
async fn send(name: &'static str, address: String, stop: Arc<AtomicBool>) -> Vec<String> {
    let client = connect(&address).await;
    let mut sent = Vec::new();
    let mut pace = tokio::time::interval(Duration::from_millis(10));
    while !stop.load(Relaxed) {
        let payload = format!("{name} {:?}", pace.tick().await);
        if client.batch_execute(&format!("notify changes, '{payload}'")).await.is_ok() {
            sent.push(payload);
        }
    }
    sent
}

#[test]
fn listener_gets_every_notification_across_switchovers_and_ends_at_a_crash() {
    let names = ["m1", "m2", "m3"];
    // Allow enough time for the warm-up on a slow host.
    let cluster = Cluster::start(names.map(data).into(), &["switchover_warm_up_ms=60s"]);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let (received, stop) = (Arc::<Mutex<Received>>::default(), Arc::<AtomicBool>::default());
    let address = |name| cluster.member(name).read_write();
    let _listener = runtime.block_on(listen(&address("m3"), received.clone()));
    let senders = names.map(|name| runtime.spawn(send(name, address(name), stop.clone())));
    until("a notification arrives", || received.lock().unwrap().payloads.first().cloned());
    for target in ["m2", "m1"] {
        cluster.switchover(&["--to", target]);
        cluster.until_healthy();
    }
    stop.store(true, Relaxed);
    let sent = senders.map(|sender| runtime.block_on(sender).unwrap()).concat();
    query(&address("m1"), "notify changes, 'last'").unwrap();
    until("the last notification arrives", || {
        let received = received.lock().unwrap();
        assert_eq!(received.error, None);
        received.payloads.contains("last").then_some(())
    });
    let payloads = received.lock().unwrap().payloads.clone();
    let lost: Vec<_> = sent.iter().filter(|payload| !payloads.contains(*payload)).collect();
    assert!(lost.is_empty(), "{lost:?}");

    cluster.kill_database("m1");
    let error = until("the idle listener is told", || received.lock().unwrap().error.clone());
    assert!(error.contains("listens for notifications"), "{error}");
}
