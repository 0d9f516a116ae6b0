//! Interoperability tests with a PostgreSQL server, and with psql (libpq) and tokio-postgres as
//! clients.

mod postgres;
mod scram;
mod shell;
mod track;
