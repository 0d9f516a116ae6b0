//! Runs one hook as a child process, with a time limit.

use rustix::process::{Pid, Signal, kill_process_group, setpriority_pgrp};
use std::{io, process::Stdio, time::Duration};
use tokio::{io::AsyncReadExt, net::unix::pipe::Receiver, process::Command, time::sleep};

/// The number of bytes at the end of a failed hook's output that are reported.
const OUTPUT_MAX: usize = 500;

/// Kills a process group when it is dropped.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Runs the command. The error gives the exit status and the end of the output.
pub async fn run(command: Command, limit: Duration) -> Result<(), String> {
    let mut output = Vec::new();
    let why = match wait(command, limit, &mut output).await {
        Ok(None) => return Ok(()),
        Ok(Some(why)) => why,
        Err(error) => format!("it could not be run: {error}"),
    };
    // Control characters would reach the operator's terminal.
    let output = String::from_utf8_lossy(&output).replace(char::is_control, " ");
    Err(match output.trim() {
        "" => why,
        output => format!("{why}; its output ends with: {output}"),
    })
}

/// Returns the reason if the process fails.
async fn wait(
    mut command: Command,
    limit: Duration,
    output: &mut Vec<u8>,
) -> io::Result<Option<String>> {
    let (reader, writer) = io::pipe()?;
    let mut reader = Receiver::from_owned_fd(reader.into())?;
    command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).process_group(0);
    let mut child = command.env_remove("NOTIFY_SOCKET").spawn()?;
    drop(command);
    let mut group = Group(child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)));
    if let Some(group) = group.0 {
        // The agent has a raised priority, and a hook must not compete with it.
        let _ = setpriority_pgrp(Some(group), 0);
    }
    let mut keep = |bytes: &[u8]| {
        output.extend(bytes);
        output.drain(..output.len().saturating_sub(OUTPUT_MAX));
    };
    let (mut deadline, mut buffer) = (Box::pin(sleep(limit)), [0; 8192]);
    let status = loop {
        tokio::select! {
            status = child.wait() => break status?,
            Ok(count @ 1..) = reader.read(&mut buffer) => keep(&buffer[..count]),
            () = &mut deadline => {
                return Ok(Some(format!("it was killed after {} ms", limit.as_millis())));
            }
        }
    };
    // A process that the hook started in the background continues, and may keep the pipe open.
    group.0 = None;
    let mut rest = vec![0; 1 << 16];
    if let Ok(count) = rustix::io::read(&reader, &mut rest) {
        keep(&rest[..count]);
    }
    Ok((!status.success()).then(|| format!("it ended with {status}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn shell(script: &str, limit_ms: u64) -> Result<(), String> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        run(command, Duration::from_millis(limit_ms)).await
    }

    #[tokio::test]
    async fn failure_has_the_status_and_the_end_of_the_output() {
        assert_eq!(shell("echo fine", 60_000).await, Ok(()));
        let why = shell(r"seq 100000; printf 'last\033[0m' >&2; exit 3", 60_000).await.unwrap_err();
        assert!(why.contains("status: 3") && why.ends_with("100000 last [0m"), "{why}");
        assert!(why.len() < OUTPUT_MAX + 100);
    }

    #[tokio::test]
    async fn endless_output_does_not_prevent_the_timeout() {
        let why = shell("yes", 200).await.unwrap_err();
        assert!(why.starts_with("it was killed after 200 ms"), "{why}");
    }
}
