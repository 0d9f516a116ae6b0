//! Tests the MongoDB workload's checker against a plain replica set. Needs root.

use sempre_lab::{
    load::{self, Load},
    mongodb::{
        client::{Client, Request},
        replica_set::{Profile, ReplicaSet},
    },
    rig::{Rig, wait_until},
    scope,
};
use serde_json::json;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(30);

mod full {
    use super::*;

    #[test]
    #[ignore = "needs root and MongoDB: makes network namespaces"]
    fn mongodb_checker_finds_lost_and_repeated_writes() {
        scope::run(async {
            let rig = ReplicaSet::start(Profile::Tuned).await?;
            let uri = rig.mongodb_uri(None)?;
            let options = load::Options::new(rig.endpoint(), "rows");
            let load = Load::start_pymongo(rig.base(), &uri, &options)?;
            wait_until("each writer has written", DEADLINE, async || load.fewest_acks() > 10)
                .await?;

            let client = Client::start(rig.base())?;
            let change = |fields| Request::new("lab", "findAndModify", json!("rows")).with(fields);
            let delete = json!({"query": {"_id": "0-7"}, "remove": true});
            let repeat = json!({"query": {"_id": "1-3"}, "update": {"$inc": {"copies": 1}}});
            client.run(&uri, &change(delete))?;
            client.run(&uri, &change(repeat))?;

            let report = load.finish().await?;
            assert_eq!((report.lost_rows, report.duplicates, report.errors), (vec![(0, 7)], 1, 0));
            Ok(())
        })
        .unwrap();
    }
}
