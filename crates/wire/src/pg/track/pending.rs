//! Pending messages: requests that the server has not fully answered.

use super::{Hints, text::Text};

/// The sender of a message to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Originator {
    /// The client. Responses are forwarded to it.
    Client,
    /// The proxy. Responses are not forwarded.
    Proxy,
}

/// The kind of a pending message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A simple query: answered up to ReadyForQuery.
    Query,
    /// Answered with ParseComplete.
    Parse,
    /// Answered with BindComplete.
    Bind,
    /// Answered with ParameterDescription and RowDescription or NoData.
    DescribeStatement,
    /// Answered with RowDescription or NoData.
    DescribePortal,
    /// Answered with rows and CommandComplete, EmptyQueryResponse or PortalSuspended.
    Execute,
    /// Answered with CloseComplete.
    CloseStatement,
    /// Answered with CloseComplete.
    ClosePortal,
    /// Answered with ReadyForQuery.
    Sync,
    /// Answered up to ReadyForQuery.
    FunctionCall,
    /// A pipelined end of COPY data. It has no response of its own.
    CopyEnd,
}

/// A message that was sent and is not, or not yet fully, answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The message kind.
    pub kind: Kind,
    /// The sender.
    pub originator: Originator,
    /// For Query and Execute: the statements that run.
    pub text: Text,
    /// The number of completed statements. For DescribeStatement: whether the parameters were
    /// described.
    pub completed: u32,
    /// Whether an error was forwarded for it. Only ReadyForQuery is then missing.
    pub failed: bool,
    /// For Bind and Close: whether it refers to the unnamed portal.
    pub(super) unnamed_portal: bool,
    /// For Parse, Close and a plain DEALLOCATE: the statement name, if any. For Bind and Describe: the statement whose
    /// description is to be recorded.
    pub(super) name: Option<Box<[u8]>>,
    /// For Parse: its serial number.
    pub(super) number: u32,
}

impl Pending {
    pub(super) fn new(kind: Kind, originator: Originator, text: Text) -> Self {
        Self {
            kind,
            originator,
            text,
            completed: 0,
            failed: false,
            unnamed_portal: false,
            name: None,
            number: 0,
        }
    }

    pub(super) fn name(&self) -> &[u8] {
        self.name.as_deref().unwrap_or_default()
    }

    /// Whether ReadyForQuery ends the response.
    pub fn ends_cycle(&self) -> bool {
        matches!(self.kind, Kind::Query | Kind::Sync | Kind::FunctionCall)
    }

    /// Whether the message executes something.
    pub fn runs(&self) -> bool {
        matches!(self.kind, Kind::Query | Kind::Execute | Kind::FunctionCall)
    }

    /// Whether it may be waiting for COPY data from the client.
    pub(super) fn copies_in(&self) -> bool {
        self.runs() && !self.failed && self.completed == 0 && self.text.hints.any(Hints::COPIES_IN)
    }

    /// Whether the outcome is final and only ReadyForQuery remains to be forwarded.
    pub fn is_answered(&self) -> bool {
        match self.kind {
            // The only statement of a simple query completes after its commit.
            Kind::Query => self.failed || (self.text.statements <= 1 && self.completed > 0),
            Kind::Sync | Kind::FunctionCall => self.failed,
            _ => false,
        }
    }
}
