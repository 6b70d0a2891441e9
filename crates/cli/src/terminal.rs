//! The terminal from which this process was started.

use std::fs::File;

use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;

/// Opens the controlling terminal, if this process is in its foreground process group.
pub(crate) fn in_foreground() -> Option<File> {
    let terminal = File::options().read(true).write(true).open("/dev/tty").ok()?;
    (tcgetpgrp(&terminal) == Ok(getpgrp())).then_some(terminal)
}
