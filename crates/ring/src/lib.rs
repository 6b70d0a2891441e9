//! Consistent hashing: maps keys to nodes, and moves few keys when the nodes change.
//!
#![doc = include_str!("../README.md")]
#![no_std]

extern crate alloc;
#[cfg(any(test, feature = "tower"))]
extern crate std;

mod algorithms;
mod bucket_index;
mod circle;
mod direct_table;
mod domains;
mod error;
#[cfg(feature = "formats")]
pub mod formats;
mod hasher;
mod loads;
mod name;
mod node;
mod node_table;
mod placement;
mod point;
mod ranges;
mod replicas;
mod ring;
#[cfg(feature = "serde")]
mod serialization;
mod settings;
mod sort;
#[cfg(feature = "tower")]
pub mod tower;
mod update;

pub use algorithms::{Jump, Maglev, Memento, MultiProbe, Rendezvous, jump};
pub use circle::{Circle, Walk, hash_of_u32};
pub use error::RingError;
#[cfg(feature = "md5")]
pub use hasher::Md5;
#[cfg(feature = "rapidhash")]
pub use hasher::RapidHash;
#[cfg(feature = "sha1")]
pub use hasher::Sha1;
pub use hasher::{HashFn, KeyHasher};
pub use loads::{Loads, LoadsError};
pub use name::NodeName;
pub use node::{IntoNode, Node};
pub use placement::Placement;
pub use ranges::{Move, OwnedRange};
pub use ring::Ring;
pub use settings::{PointBits, Settings};
