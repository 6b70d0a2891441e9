//! The golden scripts and models of Raft, Multi-Paxos and single-decree Paxos.

mod cluster;
mod golden;
mod search;
mod synod_golden;
mod synod_model;
