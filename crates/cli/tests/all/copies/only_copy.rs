//! Data that only one PostgreSQL or MongoDB server has.
