//! The log and the snapshots under crashes and damage, and on a real disk.

mod common;
mod crash;
mod damage;
mod real_disk;
mod snapshots;
