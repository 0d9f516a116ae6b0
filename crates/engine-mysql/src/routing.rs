//! Builds the MySQL protocol handler of a member's router and of a standalone router.

mod accounts;

use accounts::OwnAccounts;
pub use accounts::{ACCOUNTS, STORED_CODE, serve_accounts, serve_stored_code};
use sempre_engine::{Host, Reader, RouteOptions};
use sempre_mysql::Flavour;
use sempre_proxy_mysql::{Accounts, MySqlSettings, QueryAccounts};
use sempre_route::Frontend;
use std::sync::Arc;

/// A member reads accounts from its own server. A witness has none, so most sessions through a
/// witness end with their server connection.
pub fn member_frontend(
    host: Arc<Host>,
    server: sempre_mysql::Instance,
    mut options: RouteOptions,
) -> Arc<dyn Frontend> {
    if let Some(tls) = &mut options.tls {
        // Most MySQL clients send their passwords only over TLS.
        tls.always |= server.flavour() == Flavour::Mysql;
    }
    let accounts = host
        .has_database()
        .then(|| -> Arc<dyn Accounts> { Arc::new(OwnAccounts::new(host, server)) });
    frontend(&options, accounts)
}

/// A standalone router reads accounts with a query, if it has a user for that.
pub fn standalone_frontend(options: RouteOptions, reader: Option<Reader>) -> Arc<dyn Frontend> {
    let accounts = reader.map(|Reader { user, password, table }| -> Arc<dyn Accounts> {
        Arc::new(QueryAccounts::new(table, &user, &password))
    });
    frontend(&options, accounts)
}

fn frontend(options: &RouteOptions, accounts: Option<Arc<dyn Accounts>>) -> Arc<dyn Frontend> {
    let (client_tls, server_tls) = options.tls(&[]);
    let ask_passwords = options.route.ask_passwords;
    let writes_directly = !options.route.resolve_autocommit;
    Arc::new(MySqlSettings { client_tls, server_tls, accounts, ask_passwords, writes_directly })
}
