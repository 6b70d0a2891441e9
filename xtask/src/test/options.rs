//! The command line of `cargo xtask test`.

use anyhow::{Result, ensure};

use crate::command::is_env_flag_set;

/// The options of `cargo test` whose value can be a separate word.
const CARGO_OPTIONS_WITH_VALUE: &str =
    "-p --package --exclude --test --bin --example -F --features -j --jobs --profile --target";

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    pub(super) check: bool,
    pub(super) list: bool,
    pub(super) no_skip: bool,
    pub(super) soak: bool,
    pub(super) only_python: bool,
    /// The number of this part, from 1, and the number of parts.
    part: Option<(usize, usize)>,
    filters: Vec<String>,
    pub(super) cargo_arguments: Vec<String>,
}

impl Options {
    /// Parses the arguments after `test`. The error names a wrong option.
    pub(crate) fn parse(arguments: &[String]) -> Result<Self, String> {
        let mut options = Self {
            no_skip: is_env_flag_set("CI"),
            soak: is_env_flag_set("ALTHING_SOAK"),
            ..Self::default()
        };
        let mut words = arguments.iter().cloned();
        let mut is_for_cargo = false;
        while let Some(word) = words.next() {
            match word.as_str() {
                _ if !word.starts_with('-') => options.filters.push(word),
                "--" if is_for_cargo => {
                    let command = "cargo test -F servers NAME -- --include-ignored OPTION";
                    return Err(format!("options of a test program need `{command}`"));
                }
                _ if is_for_cargo => {
                    let has_value = CARGO_OPTIONS_WITH_VALUE.split(' ').any(|name| name == word);
                    options.cargo_arguments.push(word);
                    options.cargo_arguments.extend(words.by_ref().take(has_value.into()));
                }
                "--" => is_for_cargo = true,
                "--check" => options.check = true,
                "--list" => options.list = true,
                "--no-skip" => options.no_skip = true,
                "--soak" => options.soak = true,
                "--python" => options.only_python = true,
                "--part" => {
                    let part = words.next().as_deref().and_then(parse_part);
                    options.part = Some(part.ok_or("`--part` needs a value such as 2/8")?);
                }
                other => return Err(format!("`test` has no option `{other}`")),
            }
        }
        if options.list && options.part.is_some() {
            return Err("`--list` shows the tests of all parts; leave out `--part`".to_owned());
        }
        Ok(options)
    }

    /// Returns whether all tests of a tier run.
    pub(super) fn is_whole(&self) -> bool {
        !(self.has_choice() || self.list || self.part.is_some())
    }

    /// Returns whether the run leaves out what `cargo test` runs. A soak repeats that at a larger
    /// size, and a choice gets all tests that it names.
    pub(super) fn follows_cargo_test(&self) -> bool {
        !self.soak && !self.has_choice()
    }

    fn has_choice(&self) -> bool {
        !self.filters.is_empty() || !self.cargo_arguments.is_empty() || self.only_python
    }

    pub(super) fn chooses(&self, name: &str) -> bool {
        self.filters.is_empty() || self.filters.iter().any(|filter| matches(filter, name))
    }

    /// Fails if a filter chooses nothing, because the run would pass without the tests it means.
    pub(super) fn check_filters(&self, chosen: &[String], left_to_soak: &[String]) -> Result<()> {
        for filter in &self.filters {
            let is_among = |names: &[String]| names.iter().any(|name| matches(filter, name));
            let hint = if is_among(left_to_soak) { "add --soak" } else { "--list shows the names" };
            ensure!(is_among(chosen), "`{filter}` chooses no test; {hint}");
        }
        Ok(())
    }

    /// Returns whether the job at this position belongs to the chosen part.
    pub(super) fn is_in_part(&self, position: usize) -> bool {
        self.part.is_none_or(|(number, count)| position % count + 1 == number)
    }
}

fn matches(filter: &str, name: &str) -> bool {
    filter.split(' ').all(|word| name.contains(word))
}

fn parse_part(text: &str) -> Option<(usize, usize)> {
    let (number, count) = text.split_once('/')?;
    let number = number.parse().ok()?;
    let count = count.parse().ok()?;
    (1..=count).contains(&number).then_some((number, count))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, String> {
        Options::parse(&Vec::from_iter(line.split(' ').map(str::to_owned)))
    }

    #[test]
    fn the_list_of_one_part_is_refused() {
        assert!(parse("--list --part 1/2").is_err_and(|error| error.contains("leave out")));
    }

    #[test]
    fn options_after_two_dashes_go_to_cargo_and_other_words_are_filters() {
        let options = parse("--soak one -- -p xtask --lib two").expect("known options");
        assert_eq!(options.cargo_arguments, ["-p", "xtask", "--lib"]);
        assert!(options.soak && options.chooses("a::two") && !options.chooses("xtask"));
        assert!(parse("--sake").expect_err("unknown").contains("--sake"));
    }

    #[test]
    fn only_a_soak_and_a_choice_repeat_cargo_test() {
        let follows = |line| {
            let options = parse(line).expect("known options");
            Options { soak: line == "--soak", ..options }.follows_cargo_test()
        };
        assert_eq!(["--check", "--list", "--part 1/2"].map(follows), [true; 3]);
        assert_eq!(["--soak", "redis::", "-- -p xtask"].map(follows), [false; 3]);
    }

    #[test]
    fn each_filter_must_choose_a_test() {
        let check = |line| {
            let result = parse(line)?.check_filters(&["a::short".into()], &["a::long".into()]);
            result.map_err(|error| error.to_string())
        };
        assert_eq!(check("short a::"), Ok(()));
        assert_eq!(check("short long"), Err("`long` chooses no test; add --soak".into()));
        assert!(check("short typo").is_err_and(|error| error.contains("--list")));
    }

    #[test]
    fn each_job_is_in_one_part() {
        let parts = [1, 2, 3].map(|number| parse(&format!("--part {number}/3")).expect("a part"));
        for position in 0..7 {
            assert_eq!(parts.iter().filter(|part| part.is_in_part(position)).count(), 1);
        }
        assert!(parse("--part 0/3").is_err() && parse("--part 4/3").is_err());
    }
}
