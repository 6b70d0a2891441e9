//! Finds the arguments of a command that a shell parses.

use super::place::{AllowedValues, PLACEHOLDER};

/// The shells whose `-c` takes a POSIX script.
const SHELLS: &str = "sh ash dash bash rbash ksh mksh oksh yash zsh";

/// Programs that run the rest of their arguments as a command.
const WRAPPER_PROGRAMS: &str = "\
    chroot chrt conda doas docker env find flock ionice kubectl nice nohup podman setsid srun \
    sshpass stdbuf sudo taskset time timeout xargs";

/// Programs that pass the value of `-c` or `--command` to some shell.
const SHELL_CALLING_PROGRAMS: &str = "$SHELL $BASH csh fish flock runuser script su tcsh";

/// The options of `ssh` that take a value.
const SSH_VALUE_OPTIONS: &[u8] = b"BbcDEeFIiJLlmOoPpQRSWw";

/// What a command does with one of its words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WordUsage {
    /// The values that can be pasted into the word.
    pub(super) accepts: AllowedValues,
    /// Whether more words of this kind can follow it.
    pub(super) repeats: bool,
    /// The index of the POSIX shell whose script this word is.
    pub(super) script_of: Option<usize>,
}

impl WordUsage {
    /// Returns whether a shell parses the word.
    pub(super) fn is_code(self) -> bool {
        self != USAGE_AS_DATA
    }
}

const USAGE_AS_DATA: WordUsage =
    WordUsage { accepts: AllowedValues::Anything, repeats: true, script_of: None };

/// Returns the usage of each word of a command. The words have [`PLACEHOLDER`]s and no quotes.
pub(super) fn usages(words: &[&[u8]]) -> Vec<WordUsage> {
    let mut usages = vec![USAGE_AS_DATA; words.len()];
    let is_wrapped =
        words.first().is_some_and(|first| is_among(program_name(first), WRAPPER_PROGRAMS));
    for (at, word) in words.iter().enumerate() {
        if usages[at] != USAGE_AS_DATA {
            continue;
        }

        let name = program_name(word);
        let rest = &words[at + 1..];
        let after = &mut usages[at + 1..];
        // Any program can start a shell. The other names are too common to count everywhere.
        if let Some(index) = script_index(&words[..=at], rest) {
            after[index] = WordUsage { script_of: Some(at), ..usage_as_code(rest[index]) };
        } else if at > 0 && !is_wrapped {
            continue;
        } else if let Some(index) = code_option_index(name, rest) {
            after[index] = usage_as_code(rest[index]);
        } else if let Some(start) = joined_code_index(name, rest) {
            mark_as_joined_code(&rest[start..], &mut after[start..]);
        } else if at == 0 && is_among(name, "eval alias trap") {
            mark_as_joined_code(rest, after);
        } else if at == 0 {
            restrict_variable_names(name, rest, after);
        }
    }

    usages
}

/// Returns whether a command runs its standard input in a shell.
pub(super) fn runs_stdin_as_script(words: &[&[u8]]) -> bool {
    let is_wrapped =
        words.first().is_some_and(|first| is_among(program_name(first), WRAPPER_PROGRAMS));
    let is_remote = words.first().is_some_and(|first| program_name(first) == b"ssh");
    let searched = if is_wrapped || is_remote { words.len() } else { words.len().min(1) };
    (0..searched).any(|at| {
        let name = program_name(words[at]);
        let rest = &words[at + 1..];
        let (operand, flags) = shell_options(rest);
        is_among(name, SHELLS) && (operand == rest.len() || flags.contains(&b's'))
            || name == b"ssh" && ssh_command_index(rest) == rest.len()
            || name == b"su" && code_option_index(name, rest).is_none()
    })
}

/// Returns whether the shell that `word` names may lack `[[` and `&>`.
pub(super) fn may_lack_bash_syntax(word: &[u8]) -> bool {
    is_among(program_name(word), "sh ash dash")
}

/// Returns whether `word` is one of the `names`, which spaces separate.
pub(super) fn is_among(word: &[u8], names: &str) -> bool {
    names.split_ascii_whitespace().any(|name| name.as_bytes() == word)
}

/// Returns the name of a program without its folder.
pub(super) fn program_name(word: &[u8]) -> &[u8] {
    let word = word.strip_prefix(b"--entrypoint=").unwrap_or(word);
    word.rsplit(|byte| *byte == b'/').next().unwrap_or_default()
}

/// Returns the index of the script in `rest`, if the last word of `start` is a shell that has one.
fn script_index(start: &[&[u8]], rest: &[&[u8]]) -> Option<usize> {
    start.last().filter(|last| is_among(program_name(last), SHELLS))?;
    let script = |options: usize| {
        let (operand, flags) = shell_options(&rest[options..]);
        Some(options + operand).filter(|index| *index < rest.len() && flags.contains(&b'c'))
    };
    // A container's image stands between its entry point and the shell's options.
    let is_entry_point = start.iter().rev().take(2).any(|word| word.starts_with(b"--entrypoint"));
    if is_entry_point { (0..rest.len()).find_map(script) } else { script(0) }
}

/// Reads a shell's options. Returns the index of the first operand, and the one-letter options.
fn shell_options(arguments: &[&[u8]]) -> (usize, Vec<u8>) {
    let mut index = 0;
    let mut flags = Vec::new();
    while let Some(argument) = arguments.get(index) {
        index += match *argument {
            b"-" | b"--" => return (index + 1, flags),
            b"--rcfile" | b"--init-file" => 2,
            [b'-', b'-', ..] => 1,
            [b'-' | b'+', letters @ ..] if letters.iter().all(u8::is_ascii_alphabetic) => {
                flags.extend(letters);
                1 + letters.iter().filter(|letter| matches!(letter, b'o' | b'O')).count()
            }
            _ => break,
        };
    }
    (index.min(arguments.len()), flags)
}

/// Returns the index of the one argument that the program `name` passes to a shell.
fn code_option_index(name: &[u8], arguments: &[&[u8]]) -> Option<usize> {
    // Later options are those of the wrapped program.
    let own = match name {
        b"flock" => arguments.iter().take_while(|argument| is_flock_option(argument)).count() + 2,
        _ => arguments.len(),
    };

    let index = arguments.iter().take(own).enumerate().find_map(|(index, argument)| {
        let mut parts = argument.splitn(2, |byte| *byte == b'=');
        let is_code = match parts.next()? {
            b"--wrap" => name == b"sbatch",
            [b'-', b'-', long @ ..] => long == b"command",
            short => matches!(short, [b'-', .., b'c']),
        };
        is_code.then(|| index + usize::from(parts.next().is_none()))
    })?;

    // An expansion can name a shell. Its script has spaces, unlike most names of files.
    let has_space = arguments.get(index)?.iter().any(u8::is_ascii_whitespace);
    let is_wrap = arguments[..=index].iter().any(|argument| argument.starts_with(b"--wrap"));
    (is_among(name, SHELL_CALLING_PROGRAMS)
        || name == b"sbatch" && is_wrap
        || name.contains(&b'$') && has_space)
        .then_some(index)
}

/// Returns the index from which the program `name` passes all its arguments to a shell.
fn joined_code_index(name: &[u8], arguments: &[&[u8]]) -> Option<usize> {
    match name {
        b"ssh" => Some(ssh_command_index(arguments)),
        b"watch" => Some(0),
        b"sg" => Some(arguments.len().min(1)),
        b"env" => {
            let mut options = arguments.iter().take_while(|argument| argument.starts_with(b"-"));
            options.position(|option| {
                option.starts_with(b"-S") || option.starts_with(b"--split-string")
            })
        }
        _ => None,
    }
}

fn is_flock_option(word: &[u8]) -> bool {
    word.starts_with(b"-") || word.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.')
}

/// Skips the options and the destination.
fn ssh_command_index(arguments: &[&[u8]]) -> usize {
    let mut index = 0;
    let mut has_destination = false;
    while let Some(argument) = arguments.get(index) {
        if let [b'-', letters @ ..] = argument {
            let option = letters.iter().position(|letter| SSH_VALUE_OPTIONS.contains(letter));
            index += usize::from(option.is_some_and(|at| at + 1 == letters.len()));
        } else if std::mem::replace(&mut has_destination, true) {
            break;
        }
        index += 1;
    }
    index.min(arguments.len())
}

/// An input that is all of the code is meant to run.
fn usage_as_code(word: &[u8]) -> WordUsage {
    let accepts =
        if word == [PLACEHOLDER] { AllowedValues::Anything } else { AllowedValues::Plain };
    WordUsage { accepts, repeats: false, script_of: None }
}

/// Marks words that a shell parses after they are joined with spaces.
fn mark_as_joined_code(words: &[&[u8]], usages: &mut [WordUsage]) {
    for (word, usage) in words.iter().zip(usages) {
        let repeats = !word.iter().any(u8::is_ascii_whitespace);
        *usage = match words {
            [only] => usage_as_code(only),
            _ => WordUsage { accepts: AllowedValues::Plain, repeats, ..USAGE_AS_DATA },
        };
    }
}

/// Marks the arguments of a builtin that names variables. Bash evaluates a subscript in a name.
fn restrict_variable_names(builtin: &[u8], words: &[&[u8]], usages: &mut [WordUsage]) {
    let has_option = |letters: &[u8]| {
        words.iter().any(|word| {
            word.starts_with(b"-") && word.iter().any(|letter| letters.contains(letter))
        })
    };
    let declares = is_among(builtin, "declare local typeset");

    for (index, (word, usage)) in words.iter().zip(usages).enumerate() {
        let option = index
            .checked_sub(1)
            .map(|previous| words[previous])
            .filter(|word| word.starts_with(b"-"));
        let is_name = match builtin {
            b"printf" | b"test" | b"[" => option == Some(b"-v"),
            b"read" => !option.is_some_and(|option| matches!(option, [.., b'p' | b'd' | b'i'])),
            _ => declares || builtin == b"unset",
        };

        let has_hole =
            word.iter().take_while(|byte| **byte != b'=').any(|byte| *byte == PLACEHOLDER);
        if builtin == b"let" || declares && has_option(b"i") {
            usage.accepts = AllowedValues::Number;
        } else if is_name && has_hole || declares && has_option(b"aAn") {
            usage.accepts = AllowedValues::Plain;
        }
    }
}
