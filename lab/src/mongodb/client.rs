//! Runs `client.py` on the application host, and sends database commands through it.

use super::installed;
use crate::{process, rig::Base, topology::APP};
use anyhow::{Context, Result, anyhow};
use serde_json::{Value, json};
use std::{
    cell::RefCell,
    fs::{self, OpenOptions},
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
};

const PROGRAM: &str = include_str!("client.py");
/// The file in `logs` that receives the program's standard error.
pub(crate) const LOG: &str = "pymongo.log";

/// The command that starts `client.py` in `mode`, with pipes for its input and output.
pub(crate) fn command(base: &Base, mode: &str) -> Result<Command> {
    let path = base.root.join("client.py");
    if !path.exists() {
        fs::write(&path, PROGRAM).with_context(|| format!("could not write {}", path.display()))?;
    }
    let log = OpenOptions::new().create(true).append(true).open(base.root.join("logs").join(LOG));
    let mut command = base.topology.command(APP, None, installed::python()?);
    command.arg(path).arg(mode).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log?);
    Ok(command)
}

/// A database command. Its name is kept apart from its other fields, because it must come first.
#[derive(Clone, Debug)]
pub struct Request {
    database: &'static str,
    name: &'static str,
    value: Value,
    fields: Value,
}

impl Request {
    /// The command `{name: value}` on `database`.
    pub fn new(database: &'static str, name: &'static str, value: Value) -> Self {
        Self { database, name, value, fields: json!({}) }
    }

    /// The command `{name: 1}` on the database `admin`.
    pub fn admin(name: &'static str) -> Self {
        Self::new("admin", name, json!(1))
    }

    /// Sets the other fields, which are a JSON object.
    pub fn with(self, fields: Value) -> Self {
        Self { fields, ..self }
    }
}

/// A process that runs commands and keeps its connections. Dropping it stops the process.
#[derive(Debug)]
pub struct Client {
    child: Child,
    pipes: RefCell<(ChildStdin, BufReader<ChildStdout>)>,
}

impl Client {
    /// Starts the process on the application host.
    pub fn start(base: &Base) -> Result<Self> {
        let mut child = command(base, "commands")?.spawn().context("could not start PyMongo")?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
        Ok(Self { child, pipes: RefCell::new((input, BufReader::new(output))) })
    }

    /// The ID of the process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Runs a command on the server at `uri`. The driver's timeouts limit the wait.
    pub fn run(&self, uri: &str, request: &Request) -> Result<Value> {
        let Request { database, name, value, fields } = request;
        let line = json!({
            "uri": uri, "database": database, "name": name, "value": value, "fields": fields,
        });
        let ended = || format!("PyMongo has exited; see logs/{LOG}");
        let (input, output) = &mut *self.pipes.borrow_mut();
        input.write_all(format!("{line}\n").as_bytes()).with_context(ended)?;
        let mut reply = String::new();
        output.read_line(&mut reply)?;
        let reply: Result<Value, String> = serde_json::from_str(&reply).with_context(ended)?;
        reply.map_err(|error| anyhow!("{name} failed: {error}"))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        process::stop(&mut self.child);
    }
}
