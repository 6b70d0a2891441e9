//! Finds the programs, functions and variables that a command takes from its machine.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::stored::{Description, Text};

/// Maximum number of programs, and of variables, that a job lists.
const NAMES_MAX: usize = 100;

/// What bash runs without a file.
const BASH_BUILTINS: &str = "\
    . : [[ { ! alias break builtin case cd command continue declare eval exec exit export for \
    function hash if let local mapfile popd pushd read readarray readonly return select set shift \
    shopt source time trap type typeset ulimit umask unset until wait while";

/// The variables that a shell or Althing sets for each command.
const PROVIDED_VARIABLES: &str = "\
    _ BASH BASHPID EUID HOSTNAME IFS LINENO OLDPWD OSTYPE PPID PWD RANDOM SECONDS SHELL SHLVL UID \
    PARALLEL_SEQ PARALLEL_JOBSLOT ALTHING_JOB ALTHING_SEQ ALTHING_ATTEMPT ALTHING_TOKEN";

/// The programs whose first argument is a script, without the number of their version.
const INTERPRETERS: &str = "Rscript bash dash julia lua node perl php python ruby sh zsh";

/// The programs that take their script with `-f`.
const FILTERS: &str = "awk gawk jq mawk sed";

/// Returns the paths of the programs and scripts that the command names.
pub fn scripts(description: &Description) -> Vec<Text> {
    let command = expand_folders(description);
    let words = command.iter().flat_map(|word| word.split(u8::is_ascii_whitespace));
    let mut follows_interpreter = false;
    let path_of = |word: &[u8]| {
        let program = String::from_utf8_lossy(word);
        let program =
            program.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
        let is_interpreter = INTERPRETERS.split(' ').any(|name| Path::new(program).ends_with(name));
        if std::mem::replace(&mut follows_interpreter, is_interpreter) {
            Some(Text(word.into()))
        } else {
            find_own_program(word).map(Text::of_path)
        }
    };

    let operands = words.filter(|word| !word.is_empty() && !word.starts_with(b"-"));
    operands.filter_map(path_of).chain(scripts_of_filters(&command)).collect()
}

/// Returns the words of the command, with the folders that a shell puts at the start of a path.
fn expand_folders(description: &Description) -> Vec<Vec<u8>> {
    let home = format!("{}/", std::env::var("HOME").unwrap_or_default());
    let expand = |word: &Text| {
        let Ok(text) = str::from_utf8(&word.0) else { return word.0.clone() };
        let mut text = text.replace("$PWD/", "./").replace("${PWD}/", "./");
        for start in ["~/", "$HOME/", "${HOME}/"] {
            text = text.replace(start, &home);
        }
        text.into_bytes()
    };
    description.command.iter().map(expand).collect()
}

fn scripts_of_filters(command: &[Vec<u8>]) -> Vec<Text> {
    let line = command.join(&b' ');
    let is_filter = |word: &[u8]| {
        let program = word.rsplit(|byte| *byte == b'/').next();
        FILTERS.split(' ').any(|name| program == Some(name.as_bytes()))
    };

    let mut scripts = Vec::new();
    for command in line.split(|byte| b"|;&\n".contains(byte)) {
        let mut words = name_and_path_tokens(command).skip_while(|word| !is_filter(word));
        while let Some(word) = words.next() {
            let script = match word {
                b"-f" | b"--file" | b"--from-file" => words.next(),
                _ => word.strip_prefix(b"-f"),
            };
            scripts.extend(script.map(|path| Text(path.into())));
        }
    }
    scripts
}

/// Returns the existing files that the command names, except after `>`.
pub fn named_files(description: &Description) -> Vec<Text> {
    let mut paths = BTreeSet::new();
    let command = expand_folders(description);
    for word in &command {
        paths.insert(&word[..]);
        let before_redirection = word.split(|byte| *byte == b'>').take(1);
        paths.extend(before_redirection.flat_map(|it| it.split(|byte| b"\"'".contains(byte))));
        for (number, part) in word.split(|byte| *byte == b'>').enumerate() {
            paths.extend(name_and_path_tokens(part).skip(usize::from(number > 0)));
        }
    }

    let files = paths.into_iter().map(|path| Text(path.into()));
    files.filter(|path| path.as_path().is_file()).take(NAMES_MAX).collect()
}

/// Returns the file that runs for `name` in `folder`. `path` replaces this process's `PATH`.
pub fn find_program(name: &[u8], folder: &Path, path: Option<&Text>) -> Option<PathBuf> {
    let is_executable = |file: &PathBuf| {
        file.metadata()
            .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
    };

    if name.contains(&b'/') {
        return Some(folder.join(OsStr::from_bytes(name))).filter(is_executable);
    }

    let path = path.map(|path| OsStr::from_bytes(&path.0).to_owned());
    let path = path.or_else(|| std::env::var_os("PATH")).unwrap_or_else(|| "/bin:/usr/bin".into());
    let file = |entry: PathBuf| folder.join(entry).join(OsStr::from_bytes(name));
    std::env::split_paths(&path).map(file).find(is_executable)
}

/// Like [`find_program`], with this process's folder and `PATH`.
pub fn find_own_program(name: &[u8]) -> Option<PathBuf> {
    find_program(name, Path::new(""), None)
}

/// Returns whether a shell on this machine can run `name`.
pub fn is_command(name: &[u8]) -> bool {
    is_builtin(name) || exported_function(name).is_some() || find_own_program(name).is_some()
}

pub fn is_builtin(name: &[u8]) -> bool {
    BASH_BUILTINS.split_ascii_whitespace().any(|builtin| builtin.as_bytes() == name)
}

/// Returns the variable in which bash has exported the function `name`.
pub fn exported_function(name: &[u8]) -> Option<(String, Text)> {
    let name = str::from_utf8(name).ok().filter(|name| !name.contains(['=', '\0']))?;
    let variable = format!("BASH_FUNC_{name}%%");
    let value = std::env::var_os(&variable)?;
    Some((variable, Text(value.into_encoded_bytes())))
}

/// Adds the exported functions that the scripts name, and those that these name.
pub fn add_functions(description: &mut Description) {
    let mut unread = shell_code_of(description);
    while let Some(text) = unread.pop() {
        for (variable, body) in name_and_path_tokens(&text).filter_map(exported_function) {
            if description.environment.insert(variable, body.clone()).is_none() {
                unread.push(body.0);
            }
        }
    }
}

/// Returns the words of the command that are programs here. A script's first one always counts.
pub fn programs(description: &Description) -> Vec<String> {
    let command = description.command.iter().map(|word| word.0.clone());
    let texts: Vec<_> = command.chain(shell_code_of(description)).collect();

    let is_other = |name: &[u8]| is_builtin(name) || exported_function(name).is_some();
    let first = texts[0].split(u8::is_ascii_whitespace).next().filter(|first| {
        description.template().is_one_script() && name_and_path_tokens(first).next() == Some(first)
    });

    let found = texts
        .iter()
        .flat_map(|text| name_and_path_tokens(text))
        .filter(|word| find_own_program(word).is_some());
    let names: BTreeSet<_> =
        first.into_iter().chain(found).filter(|name| !is_other(name)).collect();
    names
        .into_iter()
        .take(NAMES_MAX)
        .map(|name| String::from_utf8_lossy(name).into_owned())
        .collect()
}

/// Returns a variable that a script reads, and that only GNU parallel sets.
pub fn variable_of_parallel(description: &Description) -> Option<&'static str> {
    let texts = shell_code_of(description);
    let is_named = |name: &&str| {
        texts
            .iter()
            .any(|text| name_and_path_tokens(text).any(|word| word.starts_with(name.as_bytes())))
    };
    ["PARALLEL_PID", "PARALLEL_TMP", "PARALLEL_SSHHOST", "PARALLEL_SSHLOGIN"]
        .into_iter()
        .filter(|name| std::env::var_os(name).is_none())
        .find(is_named)
}

/// Returns the variables of this process that the scripts read, and neither set nor default.
pub fn variables(description: &Description) -> Vec<String> {
    let mut is_needed = BTreeMap::new();
    for text in shell_code_of(description) {
        let mut at = 0;
        let mut assigned = None;
        for name in text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_') {
            let before = &text[..at];
            let after = &text[at + name.len()..];
            at += name.len() + 1;

            let is_braced = before.ends_with(b"${");
            let operator = after.strip_prefix(b":").unwrap_or(after).first();
            let is_computed = before
                .rsplit(|byte| b")\n;".contains(byte))
                .next()
                .is_some_and(|statement| statement.windows(2).any(|pair| pair == b"(("))
                && !after.starts_with(b"=");
            let is_read = (is_braced || is_computed || before.ends_with(b"$"))
                && !(is_braced && matches!(operator, Some(b'-' | b'=' | b'+')));

            // The first use decides. An assignment takes effect after its word, as in `A=$A:b`.
            let mut decide = |name: &[u8], is_read| {
                is_needed.entry(String::from_utf8_lossy(name).into_owned()).or_insert(is_read);
            };
            if before.last().is_some_and(|byte| b" \t\n;".contains(byte)) {
                assigned.take().into_iter().for_each(|name| decide(name, false));
            }

            if is_read
                || [&b"for "[..], b"read ", b"-r "].iter().any(|keyword| before.ends_with(keyword))
            {
                decide(name, is_read);
            } else if after.starts_with(b"=") {
                assigned.get_or_insert(name);
            }
        }
    }

    let is_own = |name: &String| {
        let is_provided =
            PROVIDED_VARIABLES.split_ascii_whitespace().any(|provided| provided == name);
        !is_provided
            && !description.environment.contains_key(name)
            && std::env::var_os(name).is_some_and(|value| !value.is_empty())
    };
    is_needed
        .into_iter()
        .filter(|variable| variable.1)
        .map(|variable| variable.0)
        .filter(is_own)
        .take(NAMES_MAX)
        .collect()
}

/// Returns the scripts of the command, and the bodies of its functions.
fn shell_code_of(description: &Description) -> Vec<Vec<u8>> {
    let functions =
        description.environment.iter().filter(|(name, _)| name.starts_with("BASH_FUNC_"));
    let template = description.template();
    template
        .scripts()
        .map(<[u8]>::to_vec)
        .chain(functions.map(|(_, body)| body.0.clone()))
        .collect()
}

fn name_and_path_tokens(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_inside = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-+./:".contains(byte);
    text.split(move |byte| !is_inside(byte)).filter(|word| !word.is_empty())
}
