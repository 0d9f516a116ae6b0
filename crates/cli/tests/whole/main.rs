//! End-to-end tests on real PostgreSQL. Each test creates, uses, breaks and administers its own
//! cluster.

#[path = "../common/mod.rs"]
mod common;
#[path = "../../../backup/tests/common/s3.rs"]
#[allow(dead_code)]
mod s3;

mod administration;
mod adoption;
mod alone;
mod archive;
mod backups;
mod beside;
mod cancels;
mod certificates;
mod disaster;
mod draining;
mod drills;
mod durability;
mod files;
mod from_backup;
mod image_sources;
mod images;
mod in_place;
mod local_socket;
mod logical;
mod major_upgrade;
mod measured;
mod passwords;
mod recovery;
mod reload;
mod repositories;
mod restarts;
mod rotation;
mod s3_costs;
mod served;
mod switchover;
mod tags;
mod undo;
mod warm;
mod witness;
mod zones;
