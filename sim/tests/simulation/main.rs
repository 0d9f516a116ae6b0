//! The tests of the simulation. They form one binary, because each binary is linked and optimized
//! again.
#![allow(missing_docs)]

mod clock;
mod full {
    mod bugs;
    mod coverage;
    #[cfg(feature = "raft")]
    mod record;
}
mod operations;
mod outsiders;
mod replay;
mod replica_set;
mod sites;
mod tie_breaker;
