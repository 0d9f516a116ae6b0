//! Names the tables whose rows another member does not get.

use crate::{MysqlServer, lacks::names, server::describe};
use anyhow::Result;
use sempre_member::Config;
use sempre_model::{Topology, unreplicated::Unreplicated};
use sempre_mysql::{Flavour, Installation, Table};

const CONVERT: &str = "run `ALTER TABLE ... ENGINE = InnoDB`";
/// Each member converts the rows that it has.
const CONVERT_IN_GROUP: &str = "run `ALTER TABLE ... ENGINE = InnoDB`, then `sempre compare`, and `sempre reinit MEMBER` for \
     each member that differs";
const REINIT: &str = "run `sempre reinit MEMBER` for each member that lacks the rows";

impl MysqlServer {
    /// See [`sempre_engine::Instance::unreplicated`]. The audit reports the tables of a standby.
    pub(crate) async fn unreplicated_tables(&self) -> Result<Vec<Unreplicated>> {
        let record = self.record();
        if record.primary.as_ref() != Some(&self.instance.me) {
            return Ok(Vec::new());
        }
        let is_mysql = self.instance.flavour() == Flavour::Mysql;
        // Standbys that exist receive the rows of every engine, but MySQL clones only InnoDB.
        let is_group = record.topology() == Topology::Group;
        let needs_innodb = is_group || is_mysql && record.data_members().count() == 1;
        let is_left_out = |table: &Table| {
            table.is_volatile() || needs_innodb && !table.is_innodb() && table.engine() != "ARIA"
        };
        let mut session = self.brief_session().await?;
        let mut tables = session.tables(is_left_out, &[]).await?;
        session.close().await;
        let unique = self.instance.unique_tables();
        tables.retain(|table| table.has_rows || unique.iter().any(|known| known.is(table)));
        Ok(tables.iter().map(|table| object(table, is_group)).collect())
    }
}

/// With standbys, the switchover itself checks the tables of its target.
fn object(table: &Table, is_group: bool) -> Unreplicated {
    let (kind, remedy) = match table.has_rows {
        true if is_group => (format!("{} table", table.engine()), CONVERT_IN_GROUP),
        true => (format!("{} table", table.engine()), CONVERT),
        false => ("table".to_owned(), REINIT),
    };
    Unreplicated {
        survives_restart: !table.is_volatile(),
        prevents_switchover: is_group && !table.is_volatile(),
        ..Unreplicated::new(kind, table.to_string(), remedy)
    }
}

/// Warns about the tables of a running server that is about to be adopted.
pub(crate) async fn before_adoption(flavour: Flavour, config: &Config) -> Result<Vec<String>> {
    let instance =
        describe(config, Installation::find(flavour, config.mariadb.bin_dir.as_deref())?);
    if instance.unmanaged_pid()?.is_none() {
        return Ok(Vec::new());
    }
    let options = instance.effective_options(config.mariadb.config_file.clone()).await?;
    let tables = instance.connect_running(&options).await?.uncloned_tables().await?;
    let volatile = names(tables.iter().filter(|table| table.is_volatile()));
    let emptied = (!volatile.is_empty()).then(|| {
        format!("the adoption restarts the server, which empties the MEMORY tables {volatile}; to keep their rows, {CONVERT} first")
    });
    let warnings = emptied.into_iter().chain(crate::lacks::clone_obstacle(&tables));
    Ok(warnings.map(|text| format!("warning: {text}")).collect())
}
