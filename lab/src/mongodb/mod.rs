//! The parts of the lab that are specific to MongoDB.

pub mod installed;
