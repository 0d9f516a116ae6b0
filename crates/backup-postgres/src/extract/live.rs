//! The primary of the running cluster, and the name that the restored object gets there.

use super::client::Client;
use crate::{PostgresServer, table_name::TableName};
use postgres_protocol::escape::escape_literal;
use sempre_backup_jobs::{Error, Result};
use sempre_postgres::Session;

/// PostgreSQL truncates longer names.
const NAME_MAX_BYTES: usize = 63;

pub(super) struct Live<'a> {
    /// A client of the database `postgres`.
    pub client: Client,
    /// The value of `--into`.
    pub name: &'a str,
}

impl Live<'_> {
    /// Opens a session that lasts.
    pub async fn session(&self) -> crate::Result<Session> {
        let PostgresServer { instance, admin_password, primary } = &self.client.server;
        Ok(match primary {
            Some(primary) => instance.remote_session(primary, admin_password).await?,
            None => instance.worker_session(admin_password).await?,
        })
    }

    async fn has_database(&self, name: &str) -> Result<bool> {
        self.client
            .exists(&format!("FROM pg_database WHERE datname::text = {}", escape_literal(name)))
            .await
    }

    /// Refuses a name that a new database cannot have.
    pub async fn check_database(&self) -> Result<()> {
        check_length(self.name)?;
        match self.has_database(self.name).await? {
            true => Err(taken(&format!("database `{}`", self.name))),
            false => Ok(()),
        }
    }

    /// Refuses a name that a new table cannot have, as far as that is known before the restore.
    pub async fn check_table(&self, database: &str, table: &str) -> Result<()> {
        if !self.has_database(database).await? {
            return Err(Error::Refused(format!(
                "the running cluster has no database `{database}`: check the name, restore the \
                 whole database without --table, or use --dump"
            )));
        }
        let client = self.client.of(database);
        let (name, qualified) = (escape_literal(table), "nspname || '.'");
        // The schema that `--table` names, or else the only one that has such a table now.
        let schemas = client
            .texts(&format!(
                "SELECT nspname FROM pg_namespace n WHERE starts_with({name}, {qualified}) \
                 OR EXISTS (SELECT FROM pg_class WHERE relnamespace = n.oid AND relname::text = {name})"
            ))
            .await?;
        let schema = match &schemas[..] {
            [] if !table.contains('.') => "public",
            [schema] => schema,
            _ => return Ok(()),
        };
        self.new_table(&client, schema).await.map(drop)
    }

    /// The name of the copy of a table in `schema`. `--into` may begin with another schema that exists.
    pub async fn new_table(&self, client: &Client, schema: &str) -> Result<TableName> {
        let mut schemas = client.texts("SELECT nspname FROM pg_namespace").await?;
        schemas.insert(0, schema.to_owned());
        let split = |schema: &'_ String| {
            let name = self
                .name
                .strip_prefix(schema.as_str())?
                .strip_prefix('.')
                .filter(|name| !name.is_empty())?;
            Some(TableName { schema: schema.clone(), name: name.to_owned() })
        };
        let new = schemas.iter().find_map(split);
        let new =
            new.unwrap_or(TableName { schema: schema.to_owned(), name: self.name.to_owned() });
        check_length(&new.name)?;
        let slots =
            "FROM pg_replication_slots WHERE plugin = 'pgoutput' AND database = current_database()";
        if let Some(publication) = publications(client, &new.schema).await?.first()
            && client.exists(slots).await?
        {
            return Err(Error::Refused(format!(
                "publication `{publication}` would include `{new}`, and its rows would stop the \
                 subscribers: name a schema that is not published with --into SCHEMA.NAME, restore \
                 the whole database without --table, or use --dump"
            )));
        }
        match names_in(client, &new.schema).await?.contains(&new.name) {
            true => Err(taken(&format!("`{new}`"))),
            false => Ok(new),
        }
    }
}

/// The publications that include every new table of a schema.
pub(super) async fn publications(client: &Client, schema: &str) -> Result<Vec<String>> {
    let mut query = "SELECT pubname FROM pg_publication p WHERE puballtables".to_owned();
    if client.installation.major >= 15 {
        query += &format!(
            " OR EXISTS (SELECT FROM pg_publication_namespace JOIN pg_namespace n ON n.oid = pnnspid \
             WHERE pnpubid = p.oid AND nspname = {})",
            escape_literal(schema)
        );
    }
    client.texts(&query).await
}

/// The names that a new relation in a schema cannot have.
pub(super) async fn names_in(client: &Client, schema: &str) -> Result<Vec<String>> {
    let schema =
        format!("(SELECT oid FROM pg_namespace WHERE nspname = {})", escape_literal(schema));
    let query = format!(
        "SELECT relname FROM pg_class WHERE relnamespace = {schema} \
         UNION SELECT typname FROM pg_type WHERE typnamespace = {schema} AND typarray <> 0"
    );
    client.texts(&query).await
}

fn check_length(name: &str) -> Result<()> {
    match name.len() > NAME_MAX_BYTES {
        true => Err(Error::Refused(format!(
            "the name `{name}` is longer than {NAME_MAX_BYTES} bytes: choose a shorter one for --into"
        ))),
        false => Ok(()),
    }
}

fn taken(what: &str) -> Error {
    Error::Refused(format!(
        "{what} already exists in the running cluster: choose another name for --into"
    ))
}

/// Adds advice to the error of a load.
pub(super) fn load_failed(error: Error) -> Error {
    Error::Refused(format!(
        "the running cluster did not accept the copy: {error}\nIf a role, type, function, \
         extension or tablespace is missing there, create it first, or use --dump and edit the \
         file"
    ))
}
