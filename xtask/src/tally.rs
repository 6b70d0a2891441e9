//! Counts test results in libtest output.

/// The numbers of passed and failed tests, and the names of ignored tests.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) passed: usize,
    pub(crate) failed: usize,
    pub(crate) ignored: Vec<String>,
}

impl Tally {
    /// Adds the results in one line of test output.
    pub(crate) fn add_line(&mut self, line: &str) {
        if let Some(counts) = line.strip_prefix("test result: ") {
            self.passed += parse_count(counts, " passed");
            self.failed += parse_count(counts, " failed");
        } else if let Some(test) = line.strip_prefix("test ") {
            // The format is `test name ... ignored, reason`. A doctest's name includes its file and
            // line.
            let ignored = test.split_once(" ... ignored").map(|(name, _)| name.to_owned());
            self.ignored.extend(ignored);
        }
    }
}

fn parse_count(counts: &str, what: &str) -> usize {
    let before = counts.split(what).next().unwrap_or_default();
    before.rsplit(' ').next().and_then(|number| number.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_of_many_programs_add_up() {
        let mut tally = Tally::default();
        for line in [
            "running 2 tests",
            "test a::b ... ok",
            "test a::c ... ignored, too long",
            "test result: ok. 4 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out",
            "test result: FAILED. 12 passed; 3 failed; 0 ignored; 0 measured; 0 filtered out",
        ] {
            tally.add_line(line);
        }
        assert_eq!(tally, Tally { passed: 16, failed: 3, ignored: vec!["a::c".to_owned()] });
    }
}
