//! Classifies the texts that releases up to 0.4.0 have stored, and that 0.4.0 still sends.
//!
//! No other module reads one of sempre's own messages. A fact travels as a type, and a function
//! here supplies it only where the sender or the stored format has none. The phrases are those of
//! released versions, so they never change.

pub mod codes;
pub mod events;
pub mod stored;
pub mod warnings;
