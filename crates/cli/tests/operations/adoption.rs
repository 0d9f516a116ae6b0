//! Adoption of an existing PostgreSQL server with all of its configuration.
