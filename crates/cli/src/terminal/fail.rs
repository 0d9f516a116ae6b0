//! User-facing errors: what failed, why, what to do next, and the exit code. Exit codes are a
//! stable interface (docs/reference/cli.md).

use crate::terminal;
use sempre_api::{ActionError, ClientError, Code, codes};
use serde_json::json;
use std::{fmt::Display, io, path::Path};

/// The operation failed.
pub const FAILED: u8 = 1;
/// The command line or the config file is invalid.
pub const USAGE: u8 = 2;
/// The cluster refused the request.
pub const REFUSED: u8 = 3;
/// No member is reachable, or there is no quorum.
pub const UNREACHABLE: u8 = 4;
/// The wait timed out. The operation may still complete.
pub const TIMED_OUT: u8 = 5;

/// The error of a command.
#[derive(Debug)]
pub struct Fail {
    /// The exit code: one of the constants above.
    pub exit: u8,
    code: Option<Code>,
    what: String,
    why: String,
    next: String,
}

impl Fail {
    /// An error without an error code. The exit code is 1.
    pub fn new(what: impl Into<String>, why: impl Into<String>, next: impl Into<String>) -> Self {
        Self { exit: FAILED, code: None, what: what.into(), why: why.into(), next: next.into() }
    }

    /// The same without advice, for the error of a library or of the system.
    pub fn caused(what: impl Into<String>, cause: impl Display) -> Self {
        Self::new(what, cause.to_string(), "")
    }

    /// An error in the command line.
    pub fn usage(what: impl Into<String>, why: impl Into<String>, next: impl Into<String>) -> Self {
        Self { exit: USAGE, ..Self::new(what, why, next) }
    }

    /// An error with an error code and that code's default advice.
    pub fn coded(code: Code, what: impl Into<String>, why: impl Into<String>) -> Self {
        code.error(what, why).into()
    }

    /// Reports the error as a usage error, regardless of its error code.
    pub fn typed(mut self) -> Self {
        self.exit = USAGE;
        self
    }

    /// Replaces the default advice.
    pub fn next(mut self, next: impl Into<String>) -> Self {
        self.next = next.into();
        self
    }

    /// Names the operation that the error stopped, and adds advice for it.
    pub fn within(mut self, operation: &str, next: &str) -> Self {
        self.what = format!("{operation}: {}", self.what);
        self.next = format!("{}\n{next}", self.next).trim().to_owned();
        self
    }

    /// Converts an error of the agent, and derives the error code from its causes.
    pub fn agent(what: impl Into<String>, error: &anyhow::Error) -> Self {
        // An `ActionError` already has a summary, a reason and advice.
        if let Some(action_error) = error.downcast_ref::<ActionError>() {
            return action_error.clone().into();
        }
        // Some errors include the text of their source.
        let mut causes: Vec<_> = error.chain().map(ToString::to_string).collect();
        causes.dedup_by(|cause, previous| previous.ends_with(cause.as_str()));
        let why = causes.join(": ");
        match code_of(error) {
            Some(code) => Self::coded(code, what, why),
            None => Self::new(what, why, next_of(error)),
        }
    }

    /// What failed and why, in one line.
    pub fn summary(&self) -> String {
        format!("{}: {}", self.what, self.why.replace('\n', "; "))
    }

    /// Prints the error to standard error.
    pub fn print(&self, json: bool) {
        if json {
            let code = self.code.map(|code| code.to_string());
            let error = json!({
                "code": code, "what": self.what, "why": self.why, "next": self.next, "exit": self.exit,
            });
            eprintln!("{}", json!({ "error": error }));
            return;
        }
        eprint!("{}", self.text(terminal::colours_on_stderr()));
    }

    fn text(&self, colours: bool) -> String {
        let paint = |text: &str, style: console::Style| {
            style.for_stderr().force_styling(colours).apply_to(text).to_string()
        };
        let mut text =
            format!("{} {}", paint("error:", console::Style::new().red().bold()), self.what);
        if let Some(code) = self.code {
            text += &format!(" ({code})");
        }
        text.push('\n');
        let see = self.code.map(|code| format!("sempre explain {code}")).unwrap_or_default();
        for (label, lines) in [("why:", &self.why), ("do:", &self.next), ("see:", &see)] {
            for (index, line) in lines.trim_end().lines().enumerate() {
                let label = if index == 0 { label } else { "" };
                text += &format!(
                    "  {} {line}\n",
                    paint(&format!("{label:<4}"), console::Style::new().dim())
                );
            }
        }
        text
    }
}

/// Reads the file that a command-line option names. `next` says what the file should contain.
pub fn read_option_file(option: &str, file: &Path, next: &str) -> Result<String, Fail> {
    sempre_fs_util::read_input(file).map_err(|error| {
        let next = match error.kind() {
            io::ErrorKind::PermissionDenied => "Run the command as a user who may read the file.",
            _ => next,
        };
        unusable_file(option, file, &error, next)
    })
}

/// The error for a file that a command-line option names.
pub fn unusable_file(option: &str, file: &Path, why: &dyn Display, next: &str) -> Fail {
    Fail::usage(format!("{option} {} cannot be used", file.display()), why.to_string(), next)
}

fn exit_of(code: Code) -> u8 {
    if [codes::NO_QUORUM, codes::UNREACHABLE, codes::NOT_INITIALISED].contains(&code) {
        return UNREACHABLE;
    }
    if code == codes::TIMED_OUT {
        return TIMED_OUT;
    }
    match code.entry().http {
        400 | 405 | 413 => USAGE,
        401..=499 => REFUSED,
        503 => UNREACHABLE,
        _ => FAILED,
    }
}

/// The advice for an error without an error code.
fn next_of(error: &anyhow::Error) -> &'static str {
    use sempre_member::member_dir::DirError;
    let damaged = error.chain().any(|cause| {
        matches!(cause.downcast_ref(), Some(DirError::Damaged { .. }))
            || cause.downcast_ref::<sempre_net::IdentityError>().is_some()
    });
    let denied = error.chain().any(|cause| {
        let io = cause.downcast_ref::<io::Error>();
        io.is_some_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    });
    match (damaged, denied) {
        // A file that this user may not read is not damaged.
        (_, true) => {
            "Run the command as root or as the member's system user (`user` in the config file). \
             If you already did, make that user the owner of the file."
        }
        (true, _) => {
            "Restore the file from a copy. Without a copy, run `sempre remove MEMBER` on another \
             member, then join this member again with an empty `dir`."
        }
        _ => "Correct the cause shown above. Set `SEMPRE_LOG=debug` for details.",
    }
}

fn code_of(error: &anyhow::Error) -> Option<Code> {
    error.chain().find_map(|cause| {
        if let Some(e) = cause.downcast_ref::<io::Error>() {
            return match e.kind() {
                io::ErrorKind::AddrInUse => Some(codes::PORT_IN_USE),
                io::ErrorKind::StorageFull => Some(codes::DISK_FULL),
                _ => None,
            };
        }
        if let Some(sempre_net::ServerError::InUse { .. }) = cause.downcast_ref() {
            return Some(codes::PORT_IN_USE);
        }
        match cause.downcast_ref::<sempre_consensus::OpenError>() {
            Some(sempre_consensus::OpenError::Corrupt { .. }) => Some(codes::RECORD_CORRUPT),
            _ => None,
        }
    })
}

impl From<ActionError> for Fail {
    fn from(error: ActionError) -> Self {
        Self {
            exit: exit_of(error.code),
            code: Some(error.code),
            what: error.what,
            why: error.why,
            next: error.next,
        }
    }
}

impl From<ClientError> for Fail {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(error) => error.into(),
            ClientError::Unreachable { tried } => {
                Self::coded(codes::UNREACHABLE, "no member answers", tried.replace("; ", "\n"))
            }
            ClientError::BadAnswer { url, why } => {
                Self::coded(codes::BAD_ANSWER, format!("cannot parse the response from {url}"), why)
            }
            ClientError::Untrusted(why) => Self::coded(
                codes::CONFIG_FILE,
                "cannot verify the members' certificates",
                why,
            )
            .next("Make the CA certificate readable. Every member has a copy in `tls/ca.pem`."),
            ClientError::BadAddress(address) => {
                Self::usage(format!("`{address}` is not an address"), "expected host:port", "")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_map_to_exit_codes() {
        for (code, exit) in [
            (codes::UNKNOWN_POLICY_KEY, USAGE),
            (codes::CONFIG_FILE, USAGE),
            (codes::WOULD_LOSE_DATA, REFUSED),
            (codes::UNKNOWN_MEMBER, REFUSED),
            (codes::UNAUTHORISED, REFUSED),
            (codes::NO_QUORUM, UNREACHABLE),
            (codes::UNREACHABLE, UNREACHABLE),
            (codes::TIMED_OUT, TIMED_OUT),
            (codes::PORT_IN_USE, FAILED),
        ] {
            assert_eq!(exit_of(code), exit, "{code}");
        }
    }

    #[test]
    fn error_text_has_summary_reason_and_advice() {
        let text =
            Fail::coded(codes::PAUSED, "no switchover", "it is paused\nsince noon").text(false);
        assert_eq!(
            text,
            "error: no switchover (SEMPRE-0035)\n  why: it is paused\n       since noon\n  do:  \
             Run `sempre resume` first.\n  see: sempre explain SEMPRE-0035\n"
        );
    }

    #[test]
    fn port_in_use_is_detected_in_error_chain() {
        let error = anyhow::Error::from(io::Error::from(io::ErrorKind::AddrInUse)).context("REST");
        assert_eq!(Fail::agent("x", &error).code, Some(codes::PORT_IN_USE));
    }
}
