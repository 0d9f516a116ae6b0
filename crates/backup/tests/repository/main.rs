//! Tests of the repository with real files. They are one binary, because each further one would be
//! linked separately.

#[path = "../common/mod.rs"]
mod common;

mod azure;
mod collect;
mod configuration;
mod credentials;
mod faults;
mod files;
mod large;
mod long_wal;
mod member;
mod resume;
mod rotate;
mod s3;
mod s3_wal;
mod statistics;
mod verify;
mod versioning;
mod wal;
mod window;

mod full {
    mod seaweedfs;
}
