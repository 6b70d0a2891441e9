//! This program, as it travels to a machine that lacks it.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use althing_process::blocking;
use elf::ElfStream;
use elf::abi::VER_FLG_WEAK;
use elf::endian::AnyEndian;
use tokio::sync::OnceCell;

/// All machines get the same bytes. It is `None` if this machine has no `gzip`.
static COMPRESSED_PROGRAM: OnceCell<Option<Vec<u8>>> = OnceCell::const_new();

/// The numbers of a version of the GNU C library.
type GlibcVersion = Vec<u32>;

pub(super) struct Program {
    /// Its name on a disk that other machines can share.
    pub(super) path: PathBuf,
    /// The path at which its content can be read, even if an upgrade has replaced the file.
    source: PathBuf,
    pub(super) size: u64,
    /// Tells this build from others in a cache.
    pub(super) build: String,
}

impl Program {
    pub(super) fn current_executable() -> io::Result<Self> {
        let path = std::env::current_exe()?;
        let source = althing_os::process::own_program().unwrap_or_else(|| path.clone());
        let found = source.metadata()?;
        let build = format!("{}-{:x}-{:x}", env!("CARGO_PKG_VERSION"), found.len(), found.mtime());
        Ok(Self { path, source, size: found.len(), build })
    }

    /// Fails with [`io::ErrorKind::Unsupported`] if a machine cannot run it. `system` is what
    /// `uname -sm` prints there, and `library` what `getconf GNU_LIBC_VERSION` does.
    pub(super) fn require_runnable_on(&self, system: &str, library: &str) -> io::Result<()> {
        let unsupported = |reason: String| Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        let own = rustix::system::uname();
        let own = [own.sysname(), own.machine()].map(|name| name.to_string_lossy()).join(" ");
        if system != own {
            return unsupported(format!("it runs {system}, not {own}"));
        }

        // If either version is unknown, the first start shows whether the program runs.
        let present = library.strip_prefix("glibc ").and_then(parse_version);
        match present.zip(self.needed_glibc()) {
            Some((present, needed)) if present < needed => {
                let needed = Vec::from_iter(needed.iter().map(u32::to_string)).join(".");
                unsupported(format!("it has {library}, and this build needs {needed}"))
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn open(&self) -> io::Result<tokio::fs::File> {
        tokio::fs::File::open(&self.source).await
    }

    /// Returns the content in the format of `gzip`, whose fastest level saves almost the most.
    pub(super) async fn compressed(&self) -> Option<&'static [u8]> {
        let source = File::open(&self.source).ok()?;
        let compress = move || {
            let output =
                Command::new("gzip").arg("-1").stdin(source).stderr(Stdio::null()).output();
            output.ok().filter(|output| output.status.success()).map(|output| output.stdout)
        };
        COMPRESSED_PROGRAM.get_or_init(|| blocking(compress)).await.as_deref()
    }

    fn needed_glibc(&self) -> Option<GlibcVersion> {
        let mut program =
            ElfStream::<AnyEndian, _>::open_stream(File::open(&self.source).ok()?).ok()?;
        let symbols = program.dynamic_symbol_table().ok()??.0.len();
        let versions = program.symbol_version_table().ok()??;

        let needs = (0..symbols).filter_map(|symbol| versions.get_requirement(symbol).ok()?);
        let needs = needs.filter(|need| need.flags & VER_FLG_WEAK == 0);
        needs.filter_map(|need| parse_version(need.name.strip_prefix("GLIBC_")?)).max()
    }
}

fn parse_version(text: &str) -> Option<GlibcVersion> {
    text.split('.').map(|number| number.parse().ok()).collect()
}
