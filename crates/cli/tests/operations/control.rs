//! The agent keeps control of PostgreSQL under unusual settings and manual changes.
