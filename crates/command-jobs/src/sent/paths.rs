//! Finds the paths that mean something else in the copy of `--send` than they do here.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use althing_share::share::Selection;
use futures_util::{StreamExt as _, TryStreamExt as _};

use crate::inputs::Inputs;
use crate::{Invalid, Warn};

/// The number of first values that are compared with the files.
const CHECKED_INPUTS_MAX: usize = 1000;

/// The paths of `--send`. There is at least one.
#[derive(Clone)]
pub struct Paths {
    sent: Vec<PathBuf>,
    selection: Selection,
}

impl Paths {
    pub fn new(paths: &[PathBuf], selection: Selection) -> Option<Self> {
        (!paths.is_empty()).then(|| Self { sent: paths.into(), selection })
    }

    /// Fails if the command starts with a relative path that the copy lacks.
    pub fn require_program(&self, first_word: &[u8]) -> Result<(), Invalid> {
        let word = first_word.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        let is_plain =
            word.iter().all(|byte| byte.is_ascii_alphanumeric() || b"./_-+".contains(byte));
        let program = Path::new(OsStr::from_bytes(word));
        if is_plain && word.contains(&b'/') && self.lacks(program) {
            let message = format!("{program:?} is not among the sent files");
            return Err(Invalid::new(message).hint(self.hint_for_missing(program)));
        }
        Ok(())
    }

    /// Fails if Althing itself would change the sent files, by writing to the cache or an `output`.
    pub fn require_apart<'a>(
        &self,
        outputs: impl Iterator<Item = &'a Path>,
    ) -> Result<(), Invalid> {
        for output in outputs.map(Path::to_owned).chain([super::cache::root()]) {
            if self.includes(&output) {
                return Err(Invalid::new(format!("{output:?} would change the sent files"))
                    .hint("put it outside of them, or leave it out with --exclude"));
            }
        }
        Ok(())
    }

    /// Warns of the first input that is a file here, and none in the copy.
    pub fn check_inputs(self, inputs: Inputs, warn: Warn) -> Inputs {
        let mut left = CHECKED_INPUTS_MAX;
        let check = inputs.inspect_ok(move |input| {
            for value in input.iter().flatten() {
                let Some(less) = left.checked_sub(1) else { return };
                let path = Path::new(OsStr::from_bytes(&value.0));
                left = less;
                if path.exists() && self.lacks(path) {
                    warn(&format!(
                        "the input {path:?} is not among the sent files; {}",
                        self.hint_for_missing(path)
                    ));
                    left = 0;
                }
            }
        });
        check.boxed()
    }

    /// Returns whether `output`, which need not exist yet, belongs to what is sent.
    fn includes(&self, output: &Path) -> bool {
        let sent = Vec::from_iter(self.sent.iter().filter_map(|path| path.canonicalize().ok()));
        let absolute = std::path::absolute(output).unwrap_or_default();

        let spellings = absolute.ancestors().filter_map(|above| {
            Some(above.canonicalize().ok()?.join(absolute.strip_prefix(above).ok()?))
        });
        // The first spelling has all links resolved. The others count only if `--send` follows
        // links.
        let counts = |(rank, path): &(usize, PathBuf)| {
            *rank == 0 || self.selection.follows_links() && !path.iter().any(|name| name == "..")
        };
        spellings.enumerate().filter(counts).any(|(_, path)| {
            sent.iter()
                .any(|sent| path.strip_prefix(sent).is_ok_and(|inner| !self.excludes(sent, inner)))
        })
    }

    fn excludes(&self, sent: &Path, inner: &Path) -> bool {
        self.selection.excludes(inner, !sent.join(inner).is_file())
    }

    fn lacks(&self, path: &Path) -> bool {
        let inside = path.strip_prefix(".").unwrap_or(path);
        let has = |sent: &PathBuf| {
            sent.file_name().is_none_or(|name| {
                inside.strip_prefix(name).is_ok_and(|inner| !self.excludes(sent, inner))
            })
        };
        path.is_relative()
            && match &self.sent[..] {
                [folder] if folder.is_dir() => {
                    !folder.join(inside).exists() || self.excludes(folder, inside)
                }
                paths => !paths.iter().any(has),
            }
    }

    fn hint_for_missing(&self, lacking: &Path) -> String {
        let whole = Self { sent: self.sent.clone(), selection: Selection::default() };
        match &self.sent[..] {
            _ if !whole.lacks(lacking) => "--exclude leaves it out".into(),
            [folder] if folder.is_dir() => {
                format!("the tasks run inside a copy of {folder:?}, so write paths from there")
            }
            _ => {
                "the tasks find a sent path/NAME as ./NAME; add others with a further --send".into()
            }
        }
    }
}
