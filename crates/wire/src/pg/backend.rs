//! Zero-copy decoding of backend (server) messages.

use crate::pg::read::{DecodeError, Reader, Values};

/// The transaction status between query cycles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TransactionStatus {
    /// `I`: not in a transaction block.
    #[default]
    Idle,
    /// `T`: in a transaction block.
    InBlock,
    /// `E`: in a failed transaction block, which accepts only commands that end it.
    Failed,
}

impl TransactionStatus {
    /// The status byte of ReadyForQuery.
    pub fn as_byte(self) -> u8 {
        match self {
            Self::Idle => b'I',
            Self::InBlock => b'T',
            Self::Failed => b'E',
        }
    }

    /// Parses the status byte of ReadyForQuery.
    pub fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            b'I' => Some(Self::Idle),
            b'T' => Some(Self::InBlock),
            b'E' => Some(Self::Failed),
            _ => None,
        }
    }
}

/// A backend message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend<'a> {
    /// `R`: an authentication request, or its successful end.
    Authentication(Authentication<'a>),
    /// `S`: the new value of a setting.
    ParameterStatus {
        /// The setting.
        name: &'a [u8],
        /// Its value.
        value: &'a [u8],
    },
    /// `K`: the credentials for a CancelRequest.
    BackendKeyData {
        /// The backend process ID.
        process: u32,
        /// The secret key: 4 bytes in protocol 3.0, 4 to 256 in 3.2.
        key: &'a [u8],
    },
    /// `Z`: the end of a query cycle.
    ReadyForQuery(TransactionStatus),
    /// `C`: a statement has completed.
    CommandComplete {
        /// The command tag, with the row count.
        tag: &'a [u8],
    },
    /// `E`: an error.
    ErrorResponse(Fields<'a>),
    /// `N`: a notice or warning.
    NoticeResponse(Fields<'a>),
    /// `A`: a NOTIFY.
    NotificationResponse {
        /// The notifying process ID.
        process: u32,
        /// The channel.
        channel: &'a [u8],
        /// The payload.
        payload: &'a [u8],
    },
    /// `t`: the types of the parameters, 4 bytes each.
    ParameterDescription(&'a [u8]),
    /// `D`: a row.
    DataRow(Values<'a>),
    /// `d`: COPY data.
    CopyData(&'a [u8]),
    /// `c`: the end of COPY data.
    CopyDone,
    /// `v`: the server supports only an older minor version, or does not recognize some options.
    NegotiateProtocolVersion {
        /// The newest minor version of protocol 3 that the server supports.
        minor: u32,
        /// The unrecognized options, each NUL-terminated.
        options: &'a [u8],
    },
    /// Any other message type. Its body is not decoded.
    Other,
}

/// An authentication message from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authentication<'a> {
    /// Authentication succeeded.
    Ok,
    /// A request for the cleartext password.
    CleartextPassword,
    /// A request for the password hash, hashed again with a salt.
    Md5Password {
        /// The salt.
        salt: [u8; 4],
    },
    /// A request to use one of these SASL mechanisms.
    Sasl(Mechanisms<'a>),
    /// A SASL challenge.
    SaslContinue(&'a [u8]),
    /// The final message of a SASL exchange.
    SaslFinal(&'a [u8]),
    /// The code of another method (GSSAPI, SSPI, Kerberos 5).
    Other(u32),
}

/// Names of SASL mechanisms, the preferred one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mechanisms<'a>(&'a [u8]);

impl<'a> Mechanisms<'a> {
    /// Iterates over the names.
    pub fn iter(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.0.split(|byte| *byte == 0).take_while(|name| !name.is_empty())
    }

    /// Whether the list contains `name`.
    pub fn contains(&self, name: &str) -> bool {
        self.iter().any(|known| known == name.as_bytes())
    }
}

impl<'a> Backend<'a> {
    /// Decodes the body of a whole message.
    pub fn decode(tag: u8, body: &'a [u8]) -> Result<Self, DecodeError> {
        let known = match tag {
            b'R' => return Authentication::decode(body).map(Self::Authentication),
            b'Z' => {
                let mut reader = Reader::new("ReadyForQuery", body);
                let status = TransactionStatus::from_byte(reader.u8()?)
                    .ok_or(reader.error("invalid transaction status"))?;
                reader.end()?;
                Self::ReadyForQuery(status)
            }
            b'C' => Self::CommandComplete { tag: Reader::new("CommandComplete", body).string()? },
            b'E' => Self::ErrorResponse(Fields::decode("ErrorResponse", body)?),
            b'N' => Self::NoticeResponse(Fields::decode("NoticeResponse", body)?),
            b'D' => {
                let mut reader = Reader::new("DataRow", body);
                let values = reader.values()?;
                reader.end()?;
                Self::DataRow(values)
            }
            b'S' => {
                let mut reader = Reader::new("ParameterStatus", body);
                let (name, value) = (reader.string()?, reader.string()?);
                reader.end()?;
                Self::ParameterStatus { name, value }
            }
            b'K' => {
                let mut reader = Reader::new("BackendKeyData", body);
                let (process, key) = (reader.u32()?, reader.rest());
                if !(4..=256).contains(&key.len()) {
                    return Err(reader.error("the key must have 4 to 256 bytes"));
                }
                Self::BackendKeyData { process, key }
            }
            b'A' => {
                let mut reader = Reader::new("NotificationResponse", body);
                let (process, channel, payload) =
                    (reader.u32()?, reader.string()?, reader.string()?);
                reader.end()?;
                Self::NotificationResponse { process, channel, payload }
            }
            b't' => {
                let mut reader = Reader::new("ParameterDescription", body);
                let types = reader.list(4)?;
                reader.end()?;
                Self::ParameterDescription(types)
            }
            b'v' => {
                let mut reader = Reader::new("NegotiateProtocolVersion", body);
                // PostgreSQL sends the whole version; only its lower half is the minor.
                let minor = reader.u32()? & 0xFFFF;
                let count = reader.u32()?;
                let options = reader.rest();
                for _option in 0..count {
                    reader.string()?;
                }
                reader.end()?;
                Self::NegotiateProtocolVersion { minor, options }
            }
            b'd' => Self::CopyData(body),
            b'c' => Self::CopyDone,
            _ => Self::Other,
        };
        Ok(known)
    }
}

impl<'a> Authentication<'a> {
    /// Decodes the body of an `R`.
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("Authentication", body);
        Ok(match reader.u32()? {
            0 => Self::Ok,
            3 => Self::CleartextPassword,
            5 => {
                let salt = reader.bytes(4)?;
                Self::Md5Password { salt: [salt[0], salt[1], salt[2], salt[3]] }
            }
            10 => {
                let names = reader.rest();
                while !reader.string()?.is_empty() {}
                reader.end()?;
                Self::Sasl(Mechanisms(names))
            }
            11 => Self::SaslContinue(reader.rest()),
            12 => Self::SaslFinal(reader.rest()),
            code => Self::Other(code),
        })
    }
}

/// The fields of an ErrorResponse or NoticeResponse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn decode(message: &'static str, body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(message, body);
        while reader.u8()? != 0 {
            reader.string()?;
        }
        reader.end()?;
        Ok(Self(body))
    }

    /// Reads the fields of a possibly incomplete body. The last field may be truncated.
    pub fn of_head(head: &'a [u8]) -> Self {
        Self(head)
    }

    /// Iterates over the type byte and value of each field.
    pub fn iter(&self) -> impl Iterator<Item = (u8, &'a [u8])> + use<'a> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let (&field, behind) = rest.split_first()?;
            if field == 0 {
                return None;
            }
            let end = behind.iter().position(|byte| *byte == 0)?;
            rest = &behind[end + 1..];
            Some((field, &behind[..end]))
        })
    }

    /// One field.
    pub fn get(&self, field: u8) -> Option<&'a [u8]> {
        self.iter().find(|(known, _)| *known == field).map(|(_, text)| text)
    }

    /// The SQLSTATE (`C`); empty if there is none.
    pub fn code(&self) -> &'a [u8] {
        self.get(b'C').unwrap_or_default()
    }

    /// The message (`M`), in the server's language.
    pub fn message(&self) -> &'a [u8] {
        self.get(b'M').unwrap_or_default()
    }

    /// The severity, not localized (`V`).
    pub fn severity(&self) -> &'a [u8] {
        self.get(b'V').or_else(|| self.get(b'S')).unwrap_or_default()
    }

    /// Whether the error ends the session.
    pub fn is_fatal(&self) -> bool {
        matches!(self.severity(), b"FATAL" | b"PANIC")
    }

    /// Whether this is the warning that a wait for synchronous replication was cancelled, so that
    /// the commit may still be lost. The text is localized, so the check uses the name of the
    /// reporting routine.
    pub fn is_cancelled_sync_wait(&self) -> bool {
        self.severity() == b"WARNING"
            && matches!(self.code(), b"01000" | b"57P01")
            && self.get(b'R') == Some(b"SyncRepWaitForLSN")
    }
}
