//! The tests of the library that need no server.

mod api;
mod examples;
mod in_process;
mod metrics;
mod work;
