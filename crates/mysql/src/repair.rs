//! Detection of data that diverged, and their repair or replacement.

pub(crate) mod clone;
pub(crate) mod copy;
pub(crate) mod harmless;
pub(crate) mod inventory;
pub(crate) mod load;
pub(crate) mod lockout;
pub(crate) mod outside_run;
pub(crate) mod reset;
pub(crate) mod restored;
pub(crate) mod salvage;
pub(crate) mod saved_copy;
