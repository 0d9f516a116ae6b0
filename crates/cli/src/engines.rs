//! The registry of engines. No other file of this crate names a driver.

#[cfg(test)]
mod tests;

use sempre_engine::{Driver, OptionalDriver};
pub use sempre_engine_mongodb::validate_server as validate_mongodb;
use sempre_model::Engine;

/// The driver of an engine.
pub fn driver(engine: Engine) -> OptionalDriver {
    let driver: &'static dyn Driver = match engine {
        Engine::Postgresql => &sempre_engine_postgres::POSTGRESQL,
        Engine::Mariadb => &sempre_engine_mysql::MARIADB,
        Engine::Mysql => &sempre_engine_mysql::MYSQL,
        Engine::Mongodb => &sempre_engine_mongodb::MONGODB,
        Engine::Ndb => &sempre_engine_ndb::NDB,
        Engine::None => return OptionalDriver(None),
    };
    OptionalDriver(Some(driver))
}
