//! The engine on etcd and on Althing's server, with the stores that transactions use.
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`.
//!
//! # Reading this crate
//!
//! `etcd/keys.rs` has the layout of locks and elections, and `etcd/messages/layout.rs` that of
//! queues.

pub mod etcd;
