//! Names the tables whose rows another member does not get.

use crate::{MysqlServer, lacks::names, server::describe};
use anyhow::Result;
use sempre_member::Config;
use sempre_model::{Topology, unreplicated::Unreplicated};
use sempre_mysql::{Flavour, Installation, Table};

const CONVERT: &str = "run `ALTER TABLE ... ENGINE = InnoDB`";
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
        let needs_innodb =
            record.topology() == Topology::Group || is_mysql && record.data_members().count() == 1;
        let is_left_out = |table: &Table| {
            table.is_volatile() || needs_innodb && !table.is_innodb() && table.engine() != "ARIA"
        };
        let mut session = self.brief_session().await?;
        let mut tables = session.tables(is_left_out, &[]).await?;
        session.close().await;
        let unique = self.instance.unique_tables();
        tables.retain(|table| table.has_rows || unique.iter().any(|known| known.is(table)));
        Ok(tables.iter().map(object).collect())
    }
}

fn object(table: &Table) -> Unreplicated {
    let (kind, remedy) = match table.has_rows {
        true => (format!("{} table", table.engine()), CONVERT),
        false => ("table".to_owned(), REINIT),
    };
    Unreplicated {
        survives_restart: !table.is_volatile(),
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
