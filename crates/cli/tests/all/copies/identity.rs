//! Replaced, removed and cloned members.
