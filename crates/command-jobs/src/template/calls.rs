//! Finds the programs that a command starts on the machine where it runs.

use std::collections::BTreeSet;

use super::script::Script;
use super::shells::{self, is_among, program_name};

/// The wrappers whose command has programs of its own, such as those of a container.
const WRAPPERS_WITH_OWN_PROGRAMS: &str = "chroot conda docker kubectl podman";

/// The names in the place of a program, and all arguments of wrappers such as `nice`.
#[derive(Debug, Default)]
pub struct Calls {
    called: BTreeSet<Vec<u8>>,
    /// The functions that a script defines, and the programs that it looks for first.
    optional: BTreeSet<Vec<u8>>,
}

impl Calls {
    /// Returns whether the command would try to start `name` on a machine that lacks it.
    pub fn requires(&self, name: &[u8]) -> bool {
        self.called.contains(name) && !self.optional.contains(name)
    }

    pub fn add_script(&mut self, text: &[u8]) {
        let script = Script::read(text.to_vec(), false);
        self.optional.extend(script.functions);
        for words in &script.commands {
            self.add_command(words);
        }
    }

    pub(super) fn add_command(&mut self, words: &[Vec<u8>]) {
        let Some((program, arguments)) = words.split_first() else { return };
        self.called.insert(program.clone());

        // A script's reader drops the keyword of `command -v`.
        let name = program_name(program);
        if is_among(name, "-v hash type which") {
            self.optional.extend(arguments.iter().cloned());
        }

        let is_wrapper = is_among(name, shells::WRAPPER_PROGRAMS);
        let stays_here = !is_among(name, WRAPPERS_WITH_OWN_PROGRAMS)
            && (is_wrapper || is_among(name, shells::SHELLS));
        if !stays_here {
            return;
        }

        let texts: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        for (index, (word, usage)) in words.iter().zip(shells::usages(&texts)).enumerate() {
            let may_be_script_file = index == 1;
            if usage.script_of.is_some() {
                self.add_script(word);
            } else if is_wrapper || may_be_script_file {
                self.called.insert(word.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requires_align(script: &str) -> bool {
        let mut calls = Calls::default();
        calls.add_script(script.as_bytes());
        calls.requires(b"align")
    }

    #[test]
    fn a_program_is_required_wherever_this_machine_starts_it() {
        for script in [
            "align a 2>&1 | tee log",
            "cat a | X=1 align; true",
            "echo \"$(align a)\"",
            "diff <(align a) b",
            "if true; then 'align' a; fi",
            "case a in a) align;; esac",
            "sh align a | cat",
            "f() { align; }; f",
            "timeout 60 nice align a | cat",
            "nice sh -c 'bash -c \"align | cat\"'",
        ] {
            assert!(requires_align(script), "{script}");
        }
    }

    #[test]
    fn a_name_is_not_required_as_data_or_where_the_script_can_do_without_it() {
        for script in [
            "tool align a > align",
            "cat <<END\nalign\nEND",
            "case a in b) true;; align) true;; esac",
            "align () { true; }; align",
            "function align { true; }; align",
            "if command -v align; then align a; else cat a; fi",
            "docker run image sh -c 'align a'",
            "conda run -n tools align a",
            "ssh host align a",
        ] {
            assert!(!requires_align(script), "{script}");
        }
    }
}
