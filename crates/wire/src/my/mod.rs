//! The MySQL and MariaDB protocol (4.1 and later), without I/O.
//!
//! The server sends a [`Greeting`] and the client responds with a [`Login`]. After that, client
//! commands ([`command`]) and server responses alternate.
//!
//! | topic | items |
//! |---|---|
//! | packet framing | [`packet`]: [`Head`] |
//! | login | [`Greeting`], [`First`], [`Login`], [`Asked`]; passwords: [`auth`] |
//! | commands and the form of their responses | [`command`], [`ResponseKind`] |
//! | streaming response parser | [`Answer`]: `answer.next(&buffer)? -> Option<Piece>` |
//! | OK and ERR packets | [`Done`], [`Changes`], [`Failure`] |
//! | SQL tokens and classification | [`text`]: [`Analysis`]; names: [`quote`] |
//! | binary log events | [`binlog`] |
//! | the outcome of a statement whose server is lost | [`outcome`], [`trace`] |

pub mod auth;
pub mod binlog;
pub mod capability;
mod command_kinds;
mod greeting;
mod login;
pub mod outcome;
pub mod packet;
pub mod quote;
mod read;
mod reply;
mod response;
pub mod row;
pub mod status;
pub mod text;
pub mod trace;
mod upload;

pub use command_kinds::{ResponseKind, command};
pub use greeting::{Greeting, SCRAMBLE};
pub use login::{First, Login};
pub use packet::Head;
pub use read::DecodeError;
pub use reply::{Asked, Change, Changes, Done, Failure, code};
pub use response::{Answer, Piece, WHOLE_MAX};
pub use text::Analysis;
pub use upload::Upload;
