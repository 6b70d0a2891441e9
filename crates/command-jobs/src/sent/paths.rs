//! Finds the paths that mean something else in the copy of `--send` than they do here.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use futures_util::{StreamExt as _, TryStreamExt as _};

use crate::inputs::Inputs;
use crate::{Invalid, Warn};

/// The number of first values that are compared with the files.
const CHECKED_MAX: usize = 1000;

/// The paths of `--send`. There is at least one.
#[derive(Clone)]
pub struct Paths(Vec<PathBuf>);

impl Paths {
    pub fn new(paths: &[PathBuf]) -> Option<Self> {
        (!paths.is_empty()).then(|| Self(paths.into()))
    }

    /// Fails if the command starts with a relative path that the copy lacks.
    pub fn require_program(&self, first_word: &[u8]) -> Result<(), Invalid> {
        let word = first_word.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        let is_plain = word.iter().all(|it| it.is_ascii_alphanumeric() || b"./_-+".contains(it));
        let program = Path::new(OsStr::from_bytes(word));
        if is_plain && word.contains(&b'/') && self.lacks(program) {
            let message = format!("{program:?} is not among the sent files");
            return Err(Invalid::new(message).hint(self.hint()));
        }
        Ok(())
    }

    /// Fails if Althing itself would change the sent files, by writing to the cache or an `output`.
    pub fn require_apart<'a>(
        &self,
        outputs: impl Iterator<Item = &'a Path>,
    ) -> Result<(), Invalid> {
        let sent = Vec::from_iter(self.0.iter().filter_map(|it| it.canonicalize().ok()));
        for output in outputs.map(Path::to_owned).chain([super::cache::root()]) {
            let absolute = std::path::absolute(&output).unwrap_or_default();
            let existing = absolute.ancestors().find_map(|it| it.canonicalize().ok());
            if existing.is_some_and(|it| sent.iter().any(|sent| it.starts_with(sent))) {
                return Err(Invalid::new(format!("{output:?} would change the sent files"))
                    .hint("put it outside of them, or send only what the tasks need"));
            }
        }
        Ok(())
    }

    /// Warns of the first input that is a file here, and none in the copy.
    pub fn check_inputs(self, inputs: Inputs, warn: Warn) -> Inputs {
        let mut left = CHECKED_MAX;
        let check = inputs.inspect_ok(move |input| {
            for value in input.iter().flatten() {
                let Some(less) = left.checked_sub(1) else { return };
                let path = Path::new(OsStr::from_bytes(&value.0));
                left = less;
                if path.exists() && self.lacks(path) {
                    warn(&format!(
                        "the input {path:?} is not among the sent files; {}",
                        self.hint()
                    ));
                    left = 0;
                }
            }
        });
        check.boxed()
    }

    fn lacks(&self, path: &Path) -> bool {
        let inside = path.strip_prefix(".").unwrap_or(path);
        let has = |sent: &PathBuf| sent.file_name().is_none_or(|name| inside.starts_with(name));
        path.is_relative()
            && match &self.0[..] {
                [folder] if folder.is_dir() => !folder.join(inside).exists(),
                paths => !paths.iter().any(has),
            }
    }

    fn hint(&self) -> String {
        match &self.0[..] {
            [folder] if folder.is_dir() => {
                format!("the tasks run inside a copy of {folder:?}, so write paths from there")
            }
            _ => {
                "the tasks find a sent path/NAME as ./NAME; add others with a further --send".into()
            }
        }
    }
}
