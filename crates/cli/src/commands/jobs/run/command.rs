//! Decides what the words of a command mean, and describes the job.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use althing_command_jobs::history::input_files_stamp;
use althing_command_jobs::needs::{
    self, exported_function, find_own_program, is_builtin, is_command,
};
use althing_command_jobs::resources::Resources;
use althing_command_jobs::stored::{Description, Parameters, Text};
use althing_command_jobs::template::{
    DEFAULT_SHELL, Doubt, Strings, Syntax, find_doubt, has_shell_syntax, to_script,
};

use super::arguments::TaskArguments;
use super::file_arguments::FileArguments;
use crate::failure::Failure;
use crate::output::{printable_truncated, shell_quote, warn};

impl TaskArguments {
    /// `syntax` is that of the inputs.
    pub(super) fn describe(
        &self,
        words: Vec<Vec<u8>>,
        syntax: Syntax,
    ) -> Result<Description, Failure> {
        let words = join_expressions(words);
        let strings = if self.plus { Strings::Plus } else { Strings::least_for(&words) };
        let replace = self.replace_string.clone().filter(|it| it != "{}");
        let syntax = Syntax { replace, strings, ..syntax };
        let (command, shell) = match self.script(&words, &syntax)? {
            Some(script) => (vec![Text(script)], Some(own_shell().to_owned())),
            None => (words.into_iter().map(Text).collect(), None),
        };
        let folder =
            Text(std::env::current_dir().unwrap_or_default().into_os_string().into_encoded_bytes());
        let environment = self.environment()?;
        let mut description =
            Description { command, folder, shell, syntax, environment, ..Description::default() };
        needs::add_functions(&mut description);
        match needs::variable_of_parallel(&description) {
            Some(name) => Err(Failure::usage(format!("Althing does not set ${name}"))
                .hint("use $ALTHING_JOB, $HOSTNAME or `mktemp -d`")),
            None => Ok(description),
        }
    }

    pub(super) fn parameters(
        &self,
        description: &Description,
        files: &FileArguments,
        block_bytes: Option<u64>,
    ) -> Parameters {
        let resources = self.resources();
        let mut variables = needs::variables(description);
        variables
            .retain(|name| !resources.iter().flat_map(Resources::variables).any(|it| it == name));
        Parameters {
            time_limit: self.time_limit,
            tries: self.attempts.map(Into::into),
            delay: self.delay.filter(|it| !it.is_zero()),
            programs: needs::programs(description),
            variables,
            resources,
            common_stamp: description.files.as_ref().map(|it| it.common_stamp()),
            scripts_stamp: input_files_stamp(&vec![needs::scripts(description)], Path::new("")),
            named_files: needs::named_files(description),
            block_bytes,
            cleans_up: files.cleans_up(),
            rest: files.rest_policy(),
            temporary_folder: files.tmpdir.as_ref().map(Text::of_path),
            ..Parameters::default()
        }
    }

    pub(super) fn resources(&self) -> Option<Resources> {
        (self.cores.is_some() || self.gpus.is_some() || self.memory.is_some()).then(|| Resources {
            cores: self.cores.map_or(1, Into::into),
            gpus: self.gpus,
            memory_bytes: self.memory.unwrap_or(0),
        })
    }

    /// Returns the script that the words are, or `None` if they are a program and its arguments.
    fn script(&self, words: &[Vec<u8>], syntax: &Syntax) -> Result<Option<Vec<u8>>, Failure> {
        let Some(first) = words.first() else {
            let input = syntax.replace.as_deref().unwrap_or("{}");
            return Ok(Some(format!("eval {input}").into_bytes()));
        };
        let program = find_own_program(first);
        let is_of_shell =
            exported_function(first).is_some() || program.is_none() && is_builtin(first);
        let is_code = has_shell_syntax(first) && (words.len() == 1 || program.is_none())
            || is_assignment(first);
        if is_code && (words.len() == 1 || !self.quote) || is_of_shell && !self.quote {
            return Ok(Some(words.join(&b' ')));
        }
        if !self.quote {
            check_words(words, syntax)?;
        }
        let needs_shell = is_of_shell || program.is_some_and(|it| lacks_interpreter(&it));
        Ok(needs_shell.then(|| to_script(words, syntax)))
    }

    fn environment(&self) -> Result<BTreeMap<String, Text>, Failure> {
        let mut environment = BTreeMap::new();
        for option in &self.env {
            if let Some((name, value)) = option.split_once('=').filter(|(name, _)| !name.is_empty())
            {
                environment.insert(name.to_owned(), Text(value.into()));
                continue;
            }
            for name in option.split(',') {
                let value = std::env::var_os(name).filter(|_| name != "_");
                let variable = value.map(|it| (name.to_owned(), Text(it.into_encoded_bytes())));
                let unset = || {
                    Failure::usage(format!("--env names `{name}`, which is not exported"))
                        .hint("export it, or write --env NAME=VALUE; name each variable")
                };
                environment.extend([variable
                    .or_else(|| exported_function(name.as_bytes()))
                    .ok_or_else(unset)?]);
            }
        }
        Ok(environment)
    }
}

pub(super) fn own_shell() -> &'static str {
    if find_own_program(b"bash").is_some() { "bash" } else { DEFAULT_SHELL }
}

fn check_words(words: &[Vec<u8>], syntax: &Syntax) -> Result<(), Failure> {
    let show = |index: usize| printable_truncated(&words[index], 80);
    let script = shell_quote(&String::from_utf8_lossy(&words.join(&b' ')));
    match find_doubt(words, syntax, is_command) {
        Some(Doubt::Operator(index)) => {
            let message = format!("`{}` would take `{}` for a file", show(0), show(index));
            let hint = format!("for shell code, write one word: {script}; for a file, pass -q");
            return Err(Failure::usage(message).hint(hint));
        }
        Some(Doubt::Code(index)) => warn(&format!(
            "`{}` is an argument here, and shell code in GNU parallel; pass -q if that is right, \
             or write one word: {script}",
            show(index)
        )),
        Some(Doubt::Loose(index)) => warn(&format!(
            "`{}` is one argument here, and GNU parallel would split, drop or change it; pass -q \
             if that is right, or remove its quotes",
            show(index)
        )),
        None => {}
    }
    Ok(())
}

/// Warns of the replacement strings that GNU parallel fills in another way.
pub(super) fn warn_of_strings(description: &Description, has_several_values: bool) {
    if has_several_values && description.template().joins_values() {
        warn(
            "the values of {} stay one word here, and GNU parallel would split them; name each, \
             as in {1}_{2}",
        );
    }
    let has_zero = |word: &Text| {
        let after_dollar = |at: usize| word.0[..at].ends_with(b"$");
        word.0.windows(3).enumerate().any(|(at, it)| it == b"{0}" && !after_dollar(at))
    };
    if description.syntax.replace.is_none() && description.command.iter().any(has_zero) {
        warn("{0} is text here, and the input in GNU parallel; write {}, or -I @@ if it is text");
    }
}

/// The caller's shell has split `{= s/a/b/ =}` without quotes into three words.
fn join_expressions(words: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let last = |word: &[u8], mark: &[u8]| word.windows(2).rposition(|it| it == mark);
    let mut joined = Vec::new();
    let mut rest = &words[..];
    while let Some(first) = rest.first() {
        let is_open = last(first, b"{=") > last(first, b"=}");
        let end = rest.iter().skip(1).position(|it| last(it, b"=}").is_some()).filter(|_| is_open);
        let (word, after) = rest.split_at(end.map_or(1, |end| end + 2));
        joined.push(word.join(&b' '));
        rest = after;
    }
    joined
}

fn is_assignment(word: &[u8]) -> bool {
    let name = word.iter().take_while(|it| it.is_ascii_alphanumeric() || **it == b'_').count();
    name > 0 && word.get(name) == Some(&b'=')
}

/// Only a shell runs a script without `#!`.
fn lacks_interpreter(program: &Path) -> bool {
    let mut start = Vec::new();
    let read = File::open(program).and_then(|file| file.take(80).read_to_end(&mut start));
    read.is_ok() && !start.starts_with(b"#!") && !start.contains(&0)
}
