//! Tests of the lab itself. They form one binary, because each further one costs link time.

mod checkers;
mod disk;
mod mongodb;
mod network;
