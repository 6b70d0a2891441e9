//! Sharing: a file or a folder to many machines, each of which serves what it has.
//!
//! The engine is the tracker. It holds a secret and the list of peers, and no content.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let here = tempfile::tempdir()?;
//! # let there = tempfile::tempdir()?;
//! # let model = here.path().join("weights.bin");
//! # let folder = there.path();
//! # std::fs::write(&model, "numbers")?;
//! let althing = althing::Althing::connect("mem:").await?;
//! let source = althing.share("model").serve(model); // It serves until it is dropped.
//!
//! // This can run on other machines too.
//! let receiver = althing.share("model").fetch(folder);
//! let copy = receiver.complete().await?;
//! assert_eq!(std::fs::read(copy.path)?, b"numbers");
//! # Ok(())
//! # }
//! ```

pub use althing_share::share::{Complete, Peer, Phase, Progress, Role, Share, Status};

// Only the command and Python need these.
#[doc(hidden)]
pub use althing_share::share::{Connection, Meeting, Selection, Side, disk, stream};
