//! Patroni's REST API and the input of its users.
