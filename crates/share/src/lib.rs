//! The sockets and files of a share, which brings a file or folder to many machines.
//!
//! The protocol and the choice of peers and pieces are in `althing-swarm`.
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`, which re-exports it.

pub mod share;
