//! Planned stops, short pauses and servers that were started by hand.
