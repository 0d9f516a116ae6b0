//! Data that only one MariaDB or MySQL server has.
