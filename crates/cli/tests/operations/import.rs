//! Migration from Patroni.

mod full;
