//! Encoding of ErrorResponse and NoticeResponse, which have the same fields.

/// SQLSTATE codes that the router uses.
pub mod sqlstate {
    /// No server is currently available.
    pub const CANNOT_CONNECT_NOW: &str = "57P03";
    /// The session was terminated by a role change or a router shutdown.
    pub const ADMIN_SHUTDOWN: &str = "57P01";
    /// The server connection was lost.
    pub const CRASH_SHUTDOWN: &str = "57P02";
    /// A connection limit was reached.
    pub const TOO_MANY_CONNECTIONS: &str = "53300";
    /// A configuration setting is invalid.
    pub const CONFIG_FILE_ERROR: &str = "F0000";
    /// The client violated the protocol.
    pub const PROTOCOL_VIOLATION: &str = "08P01";
    /// The client uses an unsupported protocol version or feature.
    pub const FEATURE_NOT_SUPPORTED: &str = "0A000";
    /// The transaction was rolled back and should be retried.
    pub const SERIALIZATION_FAILURE: &str = "40001";
    /// The outcome of the commit is unknown.
    pub const TRANSACTION_RESOLUTION_UNKNOWN: &str = "08007";
    /// The transaction block has failed and accepts only commands that end it.
    pub const IN_FAILED_TRANSACTION: &str = "25P02";
    /// Wrong password or unknown user. The two cases are not distinguished.
    pub const INVALID_PASSWORD: &str = "28P01";
    /// The user is not authorized, regardless of the password.
    pub const INVALID_AUTHORIZATION: &str = "28000";
    /// A limit of the router was exceeded.
    pub const PROGRAM_LIMIT_EXCEEDED: &str = "54000";
}

/// The severity of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Information, not an error.
    Notice,
    /// The statement failed, and the session continues.
    Error,
    /// The session ends.
    Fatal,
}

impl Severity {
    fn as_str(self) -> &'static str {
        match self {
            Severity::Notice => "NOTICE",
            Severity::Error => "ERROR",
            Severity::Fatal => "FATAL",
        }
    }
}

/// An error or notice for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorResponse {
    /// The severity.
    pub severity: Severity,
    /// The SQLSTATE; see [`sqlstate`].
    pub code: &'static str,
    /// The primary message, one line.
    pub message: String,
    /// The cause.
    pub detail: String,
    /// Advice on what to do.
    pub hint: String,
}

impl ErrorResponse {
    /// A FATAL error. An empty `detail` or `hint` is omitted.
    pub fn fatal(
        code: &'static str,
        message: impl Into<String>,
        detail: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Fatal, ..Self::error(code, message, detail, hint) }
    }

    /// A NOTICE. An empty `detail` or `hint` is omitted.
    pub fn notice(
        message: impl Into<String>,
        detail: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Notice, ..Self::error("00000", message, detail, hint) }
    }

    /// An ERROR, after which the session continues. An empty `detail` or `hint` is omitted.
    pub fn error(
        code: &'static str,
        message: impl Into<String>,
        detail: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self {
            severity: Severity::Error,
            code,
            message: message.into(),
            detail: detail.into(),
            hint: hint.into(),
        }
    }

    /// Encodes the message, including type byte and length.
    pub fn encode(&self) -> Vec<u8> {
        let mut out =
            Vec::with_capacity(64 + self.message.len() + self.detail.len() + self.hint.len());
        out.push(if self.severity == Severity::Notice { b'N' } else { b'E' });
        out.extend_from_slice(&[0; 4]);
        let severity = self.severity.as_str();
        for (tag, text) in [
            (b'S', severity),
            (b'V', severity),
            (b'C', self.code),
            (b'M', self.message.as_str()),
            (b'D', self.detail.as_str()),
            (b'H', self.hint.as_str()),
        ] {
            if text.is_empty() && matches!(tag, b'D' | b'H') {
                continue;
            }
            out.push(tag);
            // A NUL would end the field early and turn its rest into field tags.
            out.extend(text.bytes().filter(|byte| *byte != 0));
            out.push(0);
        }
        out.push(0);
        let length = u32::try_from(out.len() - 1).unwrap_or(u32::MAX);
        out[1..5].copy_from_slice(&length.to_be_bytes());
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_is_encoded_as_notice_response() {
        let notice = ErrorResponse::notice("it is so", "", "");
        assert_eq!(notice.encode(), b"N\0\0\0\x26SNOTICE\0VNOTICE\0C00000\0Mit is so\0\0".to_vec());
    }

    #[test]
    fn an_error_is_encoded_field_by_field() {
        let error = ErrorResponse::fatal(sqlstate::CANNOT_CONNECT_NOW, "no\0pe", "", "wait");
        assert_eq!(error.encode(), b"E\0\0\0\x26SFATAL\0VFATAL\0C57P03\0Mnope\0Hwait\0\0".to_vec());
    }
}
