//! Text that enters and leaves the command: input forms, escaping, secrets and error messages.

mod errors;
mod escaping;
mod files;
mod names;
mod ring;
mod settings;

use std::process::{Command, Output};

use tempfile::TempDir;

use crate::support;

/// Runs commands in a temporary folder.
struct Shell {
    folder: TempDir,
    variables: Vec<(&'static str, String)>,
}

impl Shell {
    /// Its endpoint refuses connections.
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let closed = format!("127.0.0.1:{}", support::free_port());
        Self { folder, variables: vec![("ALTHING_ENDPOINTS", closed)] }
    }

    fn of(cluster: &support::Cluster) -> Self {
        Self::new().with("ALTHING_ENDPOINTS", &cluster.endpoints())
    }

    fn with(mut self, name: &'static str, value: &str) -> Self {
        self.variables.push((name, value.to_owned()));
        self
    }

    /// Writes the file `file`.
    fn save(&self, bytes: impl AsRef<[u8]>) -> &Self {
        std::fs::write(self.folder.path().join("file"), bytes).expect("writable");
        self
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = support::althing();
        command.args(arguments).current_dir(&self.folder).envs(self.variables.clone());
        command
    }

    fn feed(&self, arguments: &[&str], input: &[u8]) -> Output {
        support::feed(&mut self.command(arguments), input)
    }

    /// The standard output of a command that succeeds.
    #[track_caller]
    fn prints(&self, arguments: &[&str]) -> String {
        let output = self.feed(arguments, b"");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// Checks the exit code and a part of the standard error, and returns all of the latter.
    #[track_caller]
    fn reports(&self, arguments: &[&str], code: i32, part: &str) -> String {
        let output = self.feed(arguments, b"");
        let errors = String::from_utf8(output.stderr).expect("text");
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {errors}");
        assert!(errors.contains(part), "{arguments:?}: {errors}");
        errors
    }
}
