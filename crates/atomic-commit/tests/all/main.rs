//! The golden scripts, models and properties of atomic commit.

mod golden;
mod model;
mod saga;
#[path = "../../../consensus/tests/all/search/mod.rs"]
mod search;
