//! What each release has stored opens whole, and its open work finishes.
//!
//! The fixtures are in `tests/released`, where `recorder/store.py` says what they hold.

mod engines;
mod files;
mod formats;
mod sagas;
mod tasks;
mod work;

use std::path::{Path, PathBuf};

use serde_json::Value;

/// The commits, from the oldest.
const RELEASES: [&str; 5] = ["1db41da", "e89c7d97", "595b72c4", "53f0baca", "2974415f"];

/// Makes a test of each release from a function that takes a [`Release`].
macro_rules! for_releases {
    ($test:ident $attributes:tt) => {
        for_releases!($test $attributes of_1db41da of_e89c7d97 of_595b72c4 of_53f0baca of_2974415f);
    };
    ($test:ident $attributes:tt $($name:ident)+) => {
        mod $test {
            $($crate::released::for_releases!(@one $test $name $attributes);)+
        }
    };
    (@one $test:ident $name:ident [$(#[$attribute:meta])*]) => {
        #[test]
        $(#[$attribute])*
        fn $name() {
            super::$test($crate::released::Release(&stringify!($name)["of_".len()..]));
        }
    };
}
use for_releases;

#[derive(Clone, Copy, Debug)]
struct Release(&'static str);

impl Release {
    fn folder(self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(self.0)
    }

    fn file(self, name: &str) -> PathBuf {
        self.folder().join(name)
    }

    /// Returns whether it is that commit, or a later one.
    fn is_since(self, commit: &str) -> bool {
        let position = |wanted| RELEASES.iter().position(|it| *it == wanted).expect("a release");
        position(self.0) >= position(commit)
    }

    /// Returns what the recorder has noted under `name`.
    fn fact(self, name: &str) -> Value {
        let facts = std::fs::read(self.file("facts.json")).expect("the release has facts");
        let facts: Value = serde_json::from_slice(&facts).expect("they are JSON");
        facts.get(name).cloned().expect(name)
    }
}
