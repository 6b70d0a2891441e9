//! The tests of the library that need no server.

mod api;
mod crontab;
mod examples;
mod health;
mod in_process;
mod metrics;
mod tasks;
mod work;
