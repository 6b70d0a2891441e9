//! Simulated runs over many seeds, and the planted bugs that they must find.

mod commitment;
mod planted;
mod seeds;
