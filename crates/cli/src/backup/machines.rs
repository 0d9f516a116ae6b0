//! `sempre backup machines`. It changes files on the repository server itself, so no request to the
//! cluster can admit a machine.

use crate::{
    arguments::copies::MachinesTask, backup::stores, connect::GlobalOptions, privileges,
    terminal::fail::Fail,
};
use sempre_backup::serve::machines;
use sempre_member::MemberDir;
use sempre_model::backup::{BackupKey, OnMember, ServerLocation};
use serde_json::json;

/// Runs a subcommand.
pub fn run(global: &GlobalOptions, task: MachinesTask) -> Result<(), Fail> {
    let config = global.read_config()?;
    let dir = &config
        .repository
        .iter()
        .find(|it| it.machines)
        .ok_or_else(|| {
            Fail::usage(
                "nothing was done",
                "this member serves no other machine",
                "Add `[[repository]]` with `dir` and `machines = true` to its config file, \
                 and restart the agent.",
            )
        })?
        .folder;
    privileges::become_member(&config)?;
    let done = || {
        anyhow::Ok(match task {
            MachinesTask::Add { name } => {
                let ca = std::fs::read_to_string(
                    MemberDir::new(&config).tls().join(sempre_net::CA_FILE),
                )?;
                let token = stores::server_token(&ServerLocation {
                    on: OnMember { member: config.name.clone(), folder: dir.join(name.as_str()) },
                    hosts: config.addresses.clone(),
                    port: config.ports.peer,
                    ca_fingerprint: sempre_net::fingerprint_of_pem(&ca)?,
                    secret: BackupKey(machines::add(dir, &name)?),
                });
                eprintln!(
                    "next: store the token in a file on {name}, and run `sempre backup init main --server-token FILE` there"
                );
                (json!({"token": token}), token)
            }
            MachinesTask::Remove { name } => {
                anyhow::ensure!(
                    machines::list(dir)?.contains(name.as_str()),
                    "{name} has no token"
                );
                machines::remove(dir, &name)?;
                (
                    json!({"removed": name}),
                    format!("the token of {name} is revoked; its backups are kept"),
                )
            }
            MachinesTask::List => machines::list(dir)
                .map(|all| (json!({"machines": all}), Vec::from_iter(all).join("\n")))?,
        })
    };
    let (json, text) = done()
        .map_err(|why| Fail::agent(format!("nothing was done in {}", dir.display()), &why))?;
    global.print_line(&json, &text);
    Ok(())
}
