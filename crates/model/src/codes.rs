//! The table of error codes, and the error type that users see.
//!
//! Each code has a page in `docs/errors/`. A number is never reused: a code that is no longer
//! returned stays in the table.

use crate::{Rejected, command::Refusal, policy::PolicyError};
use serde::{Deserialize, Serialize};
use std::fmt;

/// An error code, shown as `SEMPRE-0042`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Code(u16);

/// One row of the error table.
#[derive(Debug, PartialEq, Eq)]
pub struct Entry {
    /// The code.
    pub code: Code,
    /// The name of the constant.
    pub name: &'static str,
    /// The HTTP status of a response with this code.
    pub http: u16,
    /// A short description.
    pub title: &'static str,
    /// The default advice. It must fit every use that does not call [`ActionError::next`].
    pub next: &'static str,
}

macro_rules! codes {
    ($($number:literal $name:ident $http:literal $title:literal $next:literal)*) => {
        $(#[doc = $title] pub const $name: Code = Code($number);)*
        /// All codes, in ascending order.
        pub const TABLE: &[Entry] = &[$(Entry {
            code: $name,
            name: stringify!($name),
            http: $http,
            title: $title,
            next: $next,
        }),*];
    };
}

codes! {
    1 UNAUTHORISED 401 "Authentication required"
        "Send the header `Authorization: Bearer TOKEN`. On a member, `sempre` reads the token itself when it is given `--config FILE`."
    2 BAD_REQUEST 400 "Invalid request"
        "Correct the value that the message names, and repeat the request."
    3 NO_SUCH_PAGE 404 "Endpoint not found"
        "Check the URL. The REST port lists its endpoints at /v1/openapi.json."
    4 WRONG_METHOD 405 "HTTP method not allowed"
        "Use a method that /v1/openapi.json lists for this endpoint."
    5 BODY_TOO_LARGE 413 "Request body too large"
        "Send a smaller body. Split a large configuration change into several requests."
    6 TIMED_OUT 504 "Operation timed out"
        "Check `sempre status` and `sempre events` before you repeat the request: the operation may still complete."
    7 INTERNAL 500 "Internal error"
        "Check the member's log for the cause. If it shows none, report a bug and include the log."
    8 CLEAR_TEXT 403 "HTTPS required"
        "Use https:// on the same port, and trust the cluster's CA (`tls/ca.pem` in a member \
         directory). If the token was sent unencrypted over a shared network, treat it as \
         compromised."
    9 FORBIDDEN 403 "Permission denied"
        "Ask an admin to do it, or for a token with the role that the message names."
    10 NOT_INITIALISED 503 "Cluster not initialized"
        "Run `sempre init` on the first member and `sempre join TOKEN` on the others. If that is \
         done, wait until `sempre status` shows a primary."
    11 NO_QUORUM 503 "No quorum"
        "Restore the members or networks that `sempre status` shows as unreachable. If a majority \
         of the members is permanently lost, run `sempre recover`."
    12 OUT_OF_DATE 409 "Cluster state changed concurrently"
        "Check `sempre status`, and repeat the request if it still applies."
    13 REFUSED 412 "Operation not allowed in the current cluster state"
        "Resolve the cause that the message names, and repeat the request. `sempre status` shows the current state."
    20 UNKNOWN_MEMBER 404 "Unknown member"
        "Use a member name that `sempre status` lists."
    21 NOT_ELIGIBLE 412 "Member cannot become primary"
        "Choose another member. If this one has a database, you can remove its `never_primary` or `replay_delay_ms` tag instead."
    22 ALREADY_PRIMARY 412 "Member is already the primary"
        "No action is needed. To move the primary, choose another target."
    23 TARGET_LAGS 412 "Switchover target is not caught up"
        "Wait until `sempre status` shows the target replicating with little lag, release a lock \
         that the message names, choose another target, or raise `switchover_max_lag_bytes`."
    24 BUSY 409 "Another operation is in progress"
        "Wait for the operation in progress to finish, and repeat the request."
    25 NOTHING_TO_CANCEL 404 "Nothing to cancel"
        "No action is needed."
    26 WOULD_LOSE_DATA 412 "Failover could lose acknowledged commits"
        "Bring another member of the sync set back online, or accept the loss that the message describes with `--allow-data-loss`."
    27 NO_CANDIDATE 412 "No standby can take over"
        "Check `sempre status` for the problem of each standby."
    28 IS_PRIMARY 412 "Operation not allowed on the primary"
        "Run `sempre switchover` first, or name another member."
    29 BREAKS_MAJORITY 412 "Removal would break the quorum"
        "Bring the unreachable members back first, or use `--force` if they are permanently lost."
    30 UNKNOWN_POLICY_KEY 400 "Unknown policy key"
        "Check the spelling. docs/reference/policy.md lists all keys."
    31 BAD_POLICY_VALUE 400 "Invalid policy value"
        "See docs/reference/policy.md for the values that the key accepts."
    32 POLICY_CONTRADICTION 400 "Policy validation failed"
        "Choose values within the limit that the message states. Change dependent keys together in one request."
    33 BAD_PARAMETER 400 "Invalid database parameter"
        "Check the name and the value in the database's manual."
    34 BAD_HBA 400 "Invalid pg_hba.conf line"
        "Correct the line. Give one rule per line, in the syntax of pg_hba.conf."
    35 PAUSED 412 "Cluster is paused"
        "Run `sempre resume` first."
    36 ALREADY_SCHEDULED 409 "Restart already scheduled"
        "Cancel the scheduled restart first with `sempre restart MEMBER --cancel`."
    40 TOKEN_UNKNOWN 403 "Join token is unknown or expired"
        "Create a new token with `sempre token` on a member."
    41 TOKEN_USED 403 "Join token already used"
        "Create a new token with `sempre token` on a member."
    42 MEMBER_EXISTS 409 "Member name already in use"
        "Choose another name. If the old member is permanently gone, run `sempre remove NAME` first."
    43 TOO_MANY_TOKENS 409 "Too many join tokens"
        "Wait until earlier tokens expire, or use one that is still unused."
    44 PEER_REFUSED 403 "Peer certificate rejected"
        "Check that the clocks of both hosts are correct and that both belong to the same cluster. A removed member must join again."
    50 PORT_IN_USE 500 "Address already in use"
        "Stop the process that uses the port (`ss -ltnp` shows it), or choose another port."
    51 FOREIGN_DATA 500 "Data directory does not belong to this cluster"
        "Set `data_dir` to the correct directory, or move this directory away."
    52 WRONG_VERSION 500 "Data directory has a different major version"
        "Set `bin_dir` to the binaries of the version that created the data directory."
    53 WRONG_OWNER 500 "Wrong directory owner or permissions"
        "Run sempre as the owner of the directory, or correct its owner and permissions."
    54 DATABASE_DOES_NOT_START 500 "Database failed to start"
        "Fix the error that the database log reports, then run `sempre restart MEMBER`."
    55 DISK_FULL 500 "Disk full"
        "Free space on the file system, or enlarge it. Check `sempre status` for an unreachable \
         member, because the primary retains its log for that member."
    56 RECORD_CORRUPT 500 "Cluster state file is corrupt"
        "If a majority of the other members is running, start this member and it repairs itself. Otherwise run `sempre recover`."
    57 CONFIG_FILE 400 "Invalid configuration"
        "Correct the config file setting or the command-line option that the message names."
    58 OLDER_MEMBER 409 "A member runs a release before 0.4.0"
        "Reinstall the previous release on this machine. Then upgrade every member to 0.4.0 first, \
         or stop all agents once. See docs/guides/maintenance.md."
    60 UNREACHABLE 503 "No member is reachable"
        "Check that the agent is running on the members (`systemctl status sempre`) and that their addresses are correct."
    61 BAD_ANSWER 502 "Invalid response from a member"
        "Check the address, and check that this binary and the members run compatible versions."
    70 UNKNOWN_REPOSITORY 404 "Unknown backup repository"
        "List the repositories with `sempre backup list`, and select one with `--repository NAME`. \
         `sempre backup init NAME --dir PATH` creates one."
    71 REPOSITORY 500 "Backup repository error"
        "Check that the directory or bucket exists and that this member's user can write to it. \
         `sempre backup verify` checks the stored objects."
    72 NOT_RESTORED 500 "Restore failed"
        "Fix the cause and repeat the restore; `sempre backup list` shows what can be restored. Do not use a partly restored directory."
    73 NOT_BACKED_UP 500 "Backup failed"
        "Fix the cause and run the backup again. Data that is already stored is not copied twice."
    74 WAL_DISK 500 "WAL directory cannot be used"
        "Mount the WAL disk, or point the link at a directory that this user can write to and no \
         server uses. Without the link, WAL is restored into the target directory."
    80 ENGINE_CANNOT 501 "Not supported by this database engine"
        "See docs/engines/README.md for the features of each engine and for alternatives."
    85 BAD_PREFERENCE 400 "Invalid preferred zone or member"
        "Name a zone or a member that `sempre status` shows and that can become primary. An empty value removes the preference."
    95 BAD_PLAN 400 "Recovery plan cannot be used"
        "Correct the plan, and run `sempre plan check FILE` again. See docs/guides/disaster-recovery.md."
    96 PLAN_STEP_FAILED 500 "Step of a recovery plan did not complete"
        "Correct the cause, and repeat the command. `sempre plan run FILE` continues at this step."
    97 PLAN_CONFLICT 409 "Recovery plan conflicts with an earlier run"
        "`sempre plan report FILE` shows the earlier run."
    110 MEMBER_REMOVED 409 "Member was removed"
        "Disable the service on this machine. To add the machine again, move its member directory \
         and its data directory away, and run `sempre join TOKEN`."
    111 DUPLICATE_MEMBER 409 "Another machine is this member"
        "Disable the service on this machine. To move the member here, stop it on the other machine, and copy its directories again."
    115 DATA_WENT_BACK 409 "The data went backwards"
        "Bring back the newer data, or give it up with `sempre failover --to MEMBER --allow-data-loss`."
    116 OTHER_HISTORY 409 "The repository has another history than the database"
        "Restore what you need, then run `sempre failover --to PRIMARY --allow-data-loss`."
    130 DATA_DIFFERS 500 "Members hold different data"
        "Find out which copy is correct, then replace the other with `sempre reinit MEMBER`. See docs/guides/divergence.md."
    131 COMPARE_INCOMPLETE 500 "Comparison is incomplete"
        "Remove the cause, and run `sempre compare` again. `--table` limits it to one table."
    135 PAGES_DAMAGED 500 "Pages are damaged"
        "Run `sempre status`, which says what happens next. Check the member's disk. See docs/guides/divergence.md."
    136 SCRUB_INCOMPLETE 500 "Scrub is incomplete"
        "Remove the cause, and run `sempre scrub MEMBER` again."
    140 PROTECTION_REDUCED 500 "Switchover left less protection"
        "Do not repeat the command. `sempre status` shows the cause."
}

impl Code {
    /// The table row of this code.
    pub fn entry(self) -> &'static Entry {
        // A `Code` can only be one of the constants, and each constant is in the table.
        TABLE.iter().find(|entry| entry.code == self).unwrap_or(&TABLE[0])
    }

    /// Parses a code such as `SEMPRE-0042`.
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text
            .strip_prefix("SEMPRE-")
            .filter(|digits| digits.len() == 4 && digits.bytes().all(|b| b.is_ascii_digit()))?;
        let number: u16 = digits.parse().ok()?;
        TABLE.iter().map(|entry| entry.code).find(|code| code.0 == number)
    }

    /// A failure whose text ends with this code.
    pub fn failure(self, why: impl fmt::Display) -> Failure {
        Failure { code: Some(self), text: format!("{why} ({self})") }
    }

    /// An error with this code and its default advice.
    pub fn error(self, what: impl Into<String>, why: impl Into<String>) -> ActionError {
        ActionError {
            code: self,
            what: what.into(),
            why: why.into(),
            next: self.entry().next.to_owned(),
        }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SEMPRE-{:04}", self.0)
    }
}

impl fmt::Debug for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Code {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Code {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Code::parse(&text)
            .ok_or_else(|| serde::de::Error::custom(format!("`{text}` is not a known error code")))
    }
}

/// The failure of a job that no operator waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{text}")]
pub struct Failure {
    /// The error code, if the cause has one.
    pub code: Option<Code>,
    /// The message.
    pub text: String,
}

/// The failure of a requested action.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{what}: {why} ({code}). {next}")]
pub struct ActionError {
    /// The error code.
    pub code: Code,
    /// What failed.
    pub what: String,
    /// The cause.
    pub why: String,
    /// Advice for the operator.
    pub next: String,
}

impl ActionError {
    /// Replaces the default advice.
    pub fn next(mut self, next: impl Into<String>) -> Self {
        self.next = next.into();
        self
    }
}

impl From<PolicyError> for ActionError {
    fn from(error: PolicyError) -> Self {
        let code = match error {
            PolicyError::UnknownKey { .. } => UNKNOWN_POLICY_KEY,
            PolicyError::BadValue { .. } => BAD_POLICY_VALUE,
            PolicyError::Contradiction(_) => POLICY_CONTRADICTION,
        };
        code.error("the policy was not changed", error.to_string())
    }
}

impl From<Rejected> for ActionError {
    fn from(error: Rejected) -> Self {
        match error {
            Rejected::Stale(why) => OUT_OF_DATE.error("nothing was changed", why),
            Rejected::Refused { kind, why } => refusal(kind).error("nothing was changed", why),
            Rejected::Policy(error) => error.into(),
        }
    }
}

/// The error code of a rejected command.
fn refusal(kind: Refusal) -> Code {
    match kind {
        Refusal::NotNow => REFUSED,
        Refusal::UnknownMember => UNKNOWN_MEMBER,
        Refusal::NotEligible => NOT_ELIGIBLE,
        Refusal::AlreadyPrimary => ALREADY_PRIMARY,
        Refusal::IsPrimary => IS_PRIMARY,
        Refusal::NothingToCancel => NOTHING_TO_CANCEL,
        Refusal::AlreadyScheduled => ALREADY_SCHEDULED,
        Refusal::TooManyTokens => TOO_MANY_TOKENS,
        Refusal::TokenUnknown => TOKEN_UNKNOWN,
        Refusal::TokenUsed => TOKEN_USED,
        Refusal::MemberExists => MEMBER_EXISTS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Change;
    use std::{collections::BTreeSet, fs, path::PathBuf};

    fn pages() -> PathBuf {
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/errors")
    }

    /// The page of a code. The heading and the advice come from the table. The explanation and the
    /// causes between them are taken from `current`, because they exist only in the page.
    fn page(entry: &Entry, current: &str) -> String {
        let below_heading = current.split_once("\n\n").map_or("", |(_, rest)| rest);
        let body = below_heading.split("## What to do").next().unwrap_or_default();
        let Entry { code, name, http, title, next } = entry;
        assert!(body.contains("\n## Causes\n"), "{code}.md needs an explanation and its causes");
        format!(
            "# {code}: {title}\n\n{body}## What to do\n\n{next}\n\n\
             Name: `{}`. HTTP status: {http}. See also [all error codes](README.md).\n",
            name.to_lowercase()
        )
    }

    fn index() -> String {
        let row = |Entry { code, title, http, .. }: &Entry| {
            format!("| [{code}]({code}.md) | {title} | {http} |\n")
        };
        format!(
            "# Error codes\n\n\
             An error states what failed, why, and what to do next. The command line, the REST API and the\n\
             logs use the same codes. A code keeps its number across releases.\n\n\
             | Code | Error | HTTP status |\n|---|---|---|\n{}",
            TABLE.iter().map(row).collect::<String>()
        )
    }

    #[test]
    fn codes_ascend_and_names_are_unique() {
        assert!(TABLE.windows(2).all(|pair| pair[0].code < pair[1].code));
        let names: BTreeSet<_> = TABLE.iter().map(|entry| entry.name).collect();
        assert_eq!(names.len(), TABLE.len());
    }

    /// A member can have any name, so the code must not be derived from the message text.
    #[test]
    fn refusal_code_is_independent_of_message_text() {
        let cancel = crate::MemberId::new("cancel").unwrap();
        let code = |change| {
            let command = crate::Command { at_unix_ms: 1, change };
            let refused = crate::ClusterState::default().apply(&command).unwrap_err();
            ActionError::from(refused).code
        };
        assert_eq!(code(Change::CancelSwitchover), NOTHING_TO_CANCEL);
        assert_eq!(code(Change::RequestRestart(cancel)), UNKNOWN_MEMBER);
    }

    #[test]
    fn code_round_trips_through_text() {
        for entry in TABLE {
            assert_eq!(Code::parse(&entry.code.to_string()), Some(entry.code));
            assert_eq!(entry.code.entry(), entry);
        }
        for bad in ["", "SEMPRE-", "SEMPRE-1", "SEMPRE-9999", "SEMPRE-00001", "SEMPRE-+001"] {
            assert_eq!(Code::parse(bad), None, "{bad}");
        }
    }

    /// `SEMPRE_UPDATE_DOCS=1` rewrites the generated parts of the pages.
    #[test]
    fn error_reference_is_current() {
        let check = |file: &str, expected: &dyn Fn(&str) -> String| {
            let path = pages().join(file);
            let current = fs::read_to_string(&path).unwrap_or_default();
            if std::env::var_os("SEMPRE_UPDATE_DOCS").is_some() {
                return fs::write(path, expected(&current)).unwrap();
            }
            assert_eq!(current, expected(&current), "{file} is stale: set SEMPRE_UPDATE_DOCS=1");
        };
        for entry in TABLE {
            check(&format!("{}.md", entry.code), &|current| page(entry, current));
        }
        check("README.md", &|_| index());
        let known: BTreeSet<_> = TABLE.iter().map(|entry| format!("{}.md", entry.code)).collect();
        for file in fs::read_dir(pages()).unwrap() {
            let name = file.unwrap().file_name().into_string().unwrap();
            assert!(name == "README.md" || known.contains(&name), "{name} has no code");
        }
    }
}
