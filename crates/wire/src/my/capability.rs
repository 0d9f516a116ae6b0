//! What both sides of a connection can do. The upper half is MariaDB's own.

/// The server is MySQL, or speaks as it does: there is no upper half.
pub const MYSQL: u64 = 1;
/// A database is named at the log-in.
pub const CONNECT_WITH_DB: u64 = 1 << 3;
/// Packets are compressed.
pub const COMPRESS: u64 = 1 << 5;
/// The protocol of today.
pub const PROTOCOL_41: u64 = 1 << 9;
/// TLS.
pub const SSL: u64 = 1 << 11;
/// Passwords are never sent in clear by themselves.
pub const SECURE_CONNECTION: u64 = 1 << 15;
/// Several statements in one text.
pub const MULTI_STATEMENTS: u64 = 1 << 16;
/// The way to log in has a name.
pub const PLUGIN_AUTH: u64 = 1 << 19;
/// The client tells about itself.
pub const CONNECT_ATTRS: u64 = 1 << 20;
/// The answer at the log-in may be long.
pub const PLUGIN_AUTH_LENENC: u64 = 1 << 21;
/// Servers say when a session's state has changed.
pub const SESSION_TRACK: u64 = 1 << 23;
/// Results end with an OK packet, and nothing stands between columns and rows.
pub const DEPRECATE_EOF: u64 = 1 << 24;
/// MariaDB: a prepared statement's columns are described only when they change. A byte behind their number says whether.
pub const CACHE_METADATA: u64 = 1 << 36;

/// All that passes through routing. Not among them: compression, TLS (which is each side's own), attributes
/// of queries, MySQL's results without columns, and reports of progress.
pub const CARRIED: u64 = MYSQL
    | 1 << 1 // rows found instead of rows changed
    | 1 << 2 // long column flags
    | CONNECT_WITH_DB
    | 1 << 4 // no `database.table.column`
    | 1 << 6 // ODBC
    | 1 << 7 // LOAD DATA LOCAL
    | 1 << 8 // spaces in front of parentheses
    | PROTOCOL_41
    | 1 << 10 // interactive: another time limit
    | 1 << 13 // status flags of transactions
    | SECURE_CONNECTION
    | MULTI_STATEMENTS
    | 1 << 17 // several results
    | 1 << 18 // the same of prepared statements
    | PLUGIN_AUTH
    | CONNECT_ATTRS
    | PLUGIN_AUTH_LENENC
    | 1 << 22 // a password that has expired is changed after the log-in
    | SESSION_TRACK
    | DEPRECATE_EOF
    | 1 << 34 // MariaDB: many rows of parameters at once
    | 1 << 35 // MariaDB: more about columns
    | CACHE_METADATA;
