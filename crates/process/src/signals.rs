//! Signal handling, and the exit codes of processes that a signal ended.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::task::Poll;

use althing_os::process::{EXTRA_FATAL_SIGNALS, ignored_signals};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

/// The system has refused a signal handler.
#[derive(Debug)]
pub struct ListenError(pub std::io::Error);

/// The signals that request a shutdown.
const SHUTDOWN: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];

/// Other signals that end a process by default and that a handler can safely survive.
const FORWARDED: &[Signal] = &[
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::ABORT,
    Signal::VTALARM,
    Signal::PROF,
    Signal::XCPU,
    Signal::XFSZ,
];

/// Signals that this process handles. They no longer end it.
#[derive(Debug)]
pub struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Handles the signals that request a shutdown.
    pub fn listen() -> Result<Self, ListenError> {
        Self::listen_to(&SHUTDOWN)
    }

    /// Handles all signals that a holder forwards to its command.
    pub fn listen_to_all() -> Result<Self, ListenError> {
        Self::listen_to(&[&SHUTDOWN, FORWARDED, EXTRA_FATAL_SIGNALS].concat())
    }

    /// Waits for the next signal.
    pub async fn received(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            let mut streams = self.0.iter_mut();
            let ready = streams.find_map(|(signal, stream)| {
                stream.poll_recv(context).is_ready().then_some(*signal)
            });
            ready.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    fn listen_to(signals: &[Signal]) -> Result<Self, ListenError> {
        // A signal that the parent ignores, as `nohup` does, stays ignored for the command too.
        // If the system does not tell, `nohup` is assumed.
        let mut ignored = ignored_signals(signals).unwrap_or_else(|| vec![Signal::HUP]);
        ignored.retain(|signal| ![Signal::INT, Signal::TERM].contains(signal));
        let listen = |it: &Signal| Ok((*it, signal(SignalKind::from_raw(it.as_raw()))?));
        let streams: std::io::Result<_> =
            signals.iter().filter(|signal| !ignored.contains(signal)).map(listen).collect();
        streams.map(Self).map_err(ListenError)
    }
}

/// Whether the signal requests a shutdown. Programs give their own meanings to the others.
pub fn is_shutdown(signal: Signal) -> bool {
    SHUTDOWN.contains(&signal)
}

/// Whether a process ended by a signal that requests a shutdown, or reports one as shells do.
pub fn is_shutdown_status(status: ExitStatus) -> bool {
    SHUTDOWN.map(exit_code).contains(&exit_status_code(status))
}

/// Returns 128 + N for signal N, as shells do.
pub fn exit_code(signal: Signal) -> u8 {
    u8::try_from(128 + signal.as_raw()).unwrap_or(u8::MAX)
}

/// Returns a process's exit code, or 128 + N if signal N ended it.
pub fn exit_status_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exit_code_is_passed_on_and_a_signal_is_128_more() {
        for (raw, expected) in [(0, 0), (7 << 8, 7), (255 << 8, 255), (9, 137), (15, 143)] {
            assert_eq!(exit_status_code(ExitStatus::from_raw(raw)), expected);
        }
    }
}
