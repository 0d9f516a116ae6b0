//! The programs that come with a database, as commands run or recommend them.

use std::process::Command;

/// Where a client connects.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint<'a> {
    /// A host name or an IP address.
    pub host: &'a str,
    /// The TCP port.
    pub port: u16,
    /// The administrator, if the server is a temporary copy.
    pub admin: Option<&'a str>,
}

/// A query for a command-line client.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    /// The statement.
    pub text: &'a str,
    /// The database, unless it is the client's default.
    pub database: Option<&'a str>,
    /// The user, unless it is the client's default.
    pub user: Option<&'a str>,
}

/// The conventions of an engine's packages and programs.
pub trait Tools: Send + Sync {
    /// The system user that the packages create.
    fn system_user(&self) -> &'static str;

    /// The shell command that starts an unmanaged server. `data_dir` is quoted for the shell.
    fn start_command(&self, data_dir: &str) -> String;

    /// Sets the environment in which the clients that `command` runs connect to `server`.
    fn set_environment(&self, command: &mut Command, server: Endpoint<'_>);

    /// The client that runs queries, or else advice on what to use instead.
    fn query_client(&self) -> Result<&dyn QueryClient, &'static str>;
}

/// A command-line client that runs a query.
pub trait QueryClient: Send + Sync {
    /// The names of the program, the preferred one first.
    fn programs(&self) -> &'static [&'static str];

    /// Makes `client` print the result of a query, with tabs between the columns. The client also
    /// needs [`Tools::set_environment`].
    fn set_query(&self, client: &mut Command, server: Endpoint<'_>, query: Query<'_>);
}
