//! Checks of the source tree and the manual.

mod architecture;
mod docs;
mod messages;
mod scripts;
