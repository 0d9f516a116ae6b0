//! Backups and the oplog in S3.

use super::*;
use crate::common::bucket::Bucket;

#[test]
#[ignore = "needs MongoDB"]
fn oplog_is_batched_and_restored_from_s3() {
    let cluster = alone(defaults(), "");
    let (bucket, primary) = (Bucket::init(&cluster), uri(&cluster, "m1", 0));
    run(&primary, &["app.c.insert_one({})"]);
    bucket.back_up_twice(&cluster);
    let inserts = "[(app.c.insert_one({}), __import__('time').sleep(0.01)) for _ in range(300)]";
    bucket.assert_batched(|| {
        run(&primary, &[inserts]);
        until_archived(&cluster, &primary);
    });
    let target = cluster.shared_dir("restores").join("data");
    restore(&cluster, &target, &[]);
    assert_eq!(Plain::start(&target, &[]).eval("app.c.count_documents({})"), 301);
}
