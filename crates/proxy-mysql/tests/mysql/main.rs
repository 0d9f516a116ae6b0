//! Tests of the MySQL proxy with real MariaDB and MySQL servers and clients.

mod addresses;
mod autocommit;
mod corpus;
mod deferred_begin;
mod differential;
mod drivers;
mod failover;
mod long_commands;
mod migration;
mod mysql_programs;
mod mysql_server;
mod networks;
mod passwords;
mod plain;
mod raw_client;
mod replay;
mod servers;
mod sessions;
mod termination;

use sempre_test_support::route as common;
