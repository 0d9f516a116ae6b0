//! The peer call of a comparison.
//!
//! A call that takes 100 ms is sent again over another network. So a member answers "not yet"
//! before then, and the coordinator repeats the call with the same number until it has the result.

use sempre_engine::compare::{DataObject, Read};
use sempre_model::Generation;
use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};

/// The method. Its body is a [`Call`], and its answer an optional [`Reply`].
pub const COMPARE: &str = "compare/1";

#[derive(Clone, Serialize, Deserialize)]
pub struct Call {
    /// The ID of the comparison.
    pub run: u32,
    /// It rises with each new request.
    pub number: u64,
    pub generation: Generation,
    /// The position that a standby must apply first.
    pub after: Option<String>,
    pub request: Request,
}

/// See [`sempre_engine::compare::DataReader`].
#[derive(Clone, Serialize, Deserialize)]
pub enum Request {
    Databases,
    Objects(String),
    Position {
        strict: bool,
    },
    Plan {
        object: DataObject,
        from: Value,
        rows: u64,
    },
    Read(Read),
    /// Reads the selected items repeatedly for this many milliseconds.
    Sample(Read, u64),
    Pin {
        read: Read,
        gaps: bool,
    },
    Unpin,
    /// Closes the connection, for which `CREATE DATABASE` or `DROP DATABASE` might wait.
    Close,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Reply {
    /// It stays text, because a `Value` of a list of tables takes far more memory.
    pub result: Result<Box<RawValue>, (Cause, String)>,
    /// The time for which the server worked, without the wait for the position.
    pub busy_us: u64,
}

/// The kind of a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A statement failed, for example because of concurrent DDL.
    Statement,
    /// The server reports corruption.
    Damaged,
    /// The member cannot be reached, or does not apply the log.
    Unavailable,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_of_release_0_3_0_keep_every_field() {
        sempre_test_support::released::assert_state_file::<Vec<Call>>("ce985631", "compare-calls");
    }
}
