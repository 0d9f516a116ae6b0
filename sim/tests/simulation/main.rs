//! The tests of the simulation. They form one binary, because each binary is linked and optimized
//! again.
#![allow(missing_docs)]

mod clock;
mod full {
    mod bugs;
    mod coverage;
}
mod operations;
mod outsiders;
mod record;
mod replay;
mod replica_set;
mod sites;
mod tie_breaker;
