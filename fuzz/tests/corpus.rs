//! Replays every corpus input and checks that the seed inputs are current.

use std::fs;
use std::path::{Path, PathBuf};

use althing_fuzz::{TARGETS, seeds};

fn corpus(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target)
}

#[test]
fn every_corpus_input_passes() {
    for (name, target) in TARGETS {
        let files = fs::read_dir(corpus(name)).expect("every target has a corpus");
        let mut count = 0;
        for file in files {
            let path = file.expect("it is listed").path();
            println!("{}", path.display());
            target(&fs::read(&path).expect("it can be read"));
            count += 1;
        }
        assert!(count >= seeds::for_target(name).len(), "{name} lacks its seeds");
    }
}

/// The libFuzzer package is outside the workspace, so no build would notice a missing target.
#[test]
fn the_fuzzer_knows_every_target() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("libfuzzer");
    let manifest = fs::read_to_string(package.join("Cargo.toml")).expect("it has a manifest");
    for (name, _) in TARGETS {
        let source = fs::read_to_string(package.join(format!("targets/{name}.rs")));
        let source = source.expect("every target has its entry");
        assert!(source.contains(&format!("althing_fuzz::{name}(bytes)")), "{name}: {source}");
        assert!(manifest.contains(&format!("name = \"{name}\"")), "{name} is not in the manifest");
    }
}

/// A format change alters the seed inputs, and the corpus must then be updated.
#[test]
fn every_corpus_contains_the_current_seed_inputs() {
    for (name, target) in TARGETS {
        for (number, seed) in seeds::for_target(name).into_iter().enumerate() {
            target(&seed);
            let path = corpus(name).join(format!("seed-{number:02}"));
            if std::env::var_os("UPDATE_CORPUS").is_some() {
                fs::create_dir_all(corpus(name)).expect("the corpus can be written");
                fs::write(&path, &seed).expect("the corpus can be written");
            }
            let kept = fs::read(&path).unwrap_or_default();
            assert!(kept == seed, "{} is out of date: run with UPDATE_CORPUS=1", path.display());
        }
    }
}

/// Flips bits in the leading bytes of each seed input, and tries its prefixes.
#[test]
fn mutated_seed_inputs_pass() {
    for (name, target) in TARGETS {
        // Each mutation of a simulation input is a full run, so test only a sample.
        let step = if name.ends_with("_simulation") { 61 } else { 1 };
        for seed in seeds::for_target(name) {
            for position in (0..seed.len().min(400)).step_by(step) {
                target(&seed[..position]);
                for flip in [1, 0x80, 0xff] {
                    let mut damaged = seed.clone();
                    damaged[position] ^= flip;
                    target(&damaged);
                }
            }
        }
    }
}
