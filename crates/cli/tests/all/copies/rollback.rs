//! Data that was returned to a snapshot.
