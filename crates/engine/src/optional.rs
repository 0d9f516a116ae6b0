//! The driver of a member that may have no database.

use crate::{Driver, RouteOption};
use sempre_api::{ActionError, codes};
use sempre_backup_jobs::OptionalEngine;
use sempre_model::Engine;

/// The reason why a machine with `--engine none` refuses a request or a setting.
pub const NO_DATABASE: &str = "this machine has no database";

/// The driver of an engine. `--engine none` has none: its only member runs like a witness, without
/// a server and without a router.
#[derive(Clone, Copy)]
pub struct OptionalDriver(pub Option<&'static dyn Driver>);

impl OptionalDriver {
    /// The driver, for a request that needs a database.
    pub fn required(self) -> Result<&'static dyn Driver, ActionError> {
        self.0.ok_or_else(no_database)
    }

    /// See [`Driver::engine`].
    pub fn engine(self) -> Engine {
        self.0.map_or(Engine::None, |driver| driver.engine())
    }

    /// See [`Driver::backup`].
    pub fn backup(self) -> OptionalEngine {
        OptionalEngine(self.0.map(|driver| driver.backup()))
    }

    /// See [`Driver::patroni_parameter`]. Without a database, the value is refused later.
    pub fn patroni_parameter(self, name: &str, value: &str) -> Result<String, String> {
        self.0.map_or_else(|| Ok(value.to_owned()), |driver| driver.patroni_parameter(name, value))
    }

    /// See [`Driver::unsupported_route_option`].
    pub fn unsupported_route_option(self, option: RouteOption) -> Option<&'static str> {
        self.0.map_or(Some(NO_DATABASE), |driver| driver.unsupported_route_option(option))
    }
}

/// Refuses a request that needs a database, unless the engine has one.
pub fn expect_database(engine: Engine) -> Result<(), ActionError> {
    engine.has_database().then_some(()).ok_or_else(no_database)
}

fn no_database() -> ActionError {
    let next =
        "Name a file set with --files or an image with --images, or see `sempre backup --help`.";
    codes::ENGINE_CANNOT.error("nothing was done", NO_DATABASE).next(next)
}
