//! Backups and the binary log in S3.

use super::*;
use crate::common::bucket::Bucket;

#[test]
fn binary_log_is_batched_and_restored_from_s3() {
    let make = &OF_MARIADB;
    let rig = Rig { make, cluster: cluster_with(make, "standbys", vec![data("a")]) };
    let bucket = Bucket::init(&rig.cluster);
    rig.commit("INSERT INTO t.w VALUES (0)");
    bucket.back_up_twice(&rig.cluster);
    let insert = |id| format!("INSERT INTO t.w VALUES ({id}); DO SLEEP(0.01);");
    bucket.assert_batched(|| {
        rig.sql(&(1..300).map(insert).collect::<String>());
        rig.commit("INSERT INTO t.w VALUES (300)");
    });
    let (_, restored) = rig.restore(&[]);
    assert_eq!(restored.sql("SELECT COUNT(*) FROM t.w").trim(), "301");
}
