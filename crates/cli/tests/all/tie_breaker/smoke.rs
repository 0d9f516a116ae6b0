//! The loss of the primary's machine.

use super::{failures::b_serves_alone, paired};
use crate::upgrade::rolling::start_writer;

#[test]
fn standby_serves_alone_after_the_loss_of_the_primary() {
    let (mut cluster, bucket) = paired();
    let writer = start_writer(&cluster);
    b_serves_alone(&mut cluster, &bucket, &writer);
    cluster.has_rows(&writer.stop());
}
