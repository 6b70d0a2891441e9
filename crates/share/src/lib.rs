//! The sockets and files of a share, which brings a file or folder to many machines.
//!
//! The protocol and the choice of peers and pieces are in `althing-swarm`.
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`, which re-exports it.
//!
//! # Reading this crate
//!
//! `swarm.rs` has the life of a peer. `destination.rs` decides what a fetch may replace, and
//! `disk.rs` has the rules for network disks. `network` connects two peers, whichever can dial.
//! `meeting.rs` and `stream.rs` serve jobs.

pub mod share;
