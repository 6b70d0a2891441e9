//! Looks at the first inputs, and leaves them to be read.

use althing_macros::compile_once;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::{BUFFERED_INPUTS_MAX, CHECK_AHEAD_MAX, Opened};
use crate::template::Row;

pub struct Preview {
    pub rows: Vec<Row>,
    /// Whether there is no further input.
    pub is_whole: bool,
}

impl Opened {
    /// Waits for the first input, and then only for a while.
    #[compile_once]
    pub async fn preview(&mut self) -> Preview {
        let mut unread = std::mem::replace(&mut self.rows, Box::new(std::iter::empty()));
        let (sender, mut receiver) = mpsc::channel(BUFFERED_INPUTS_MAX);
        std::thread::spawn(move || unread.all(|line| sender.blocking_send(line).is_ok()));

        let mut next = Ok(receiver.recv().await);
        let deadline = Instant::now() + CHECK_AHEAD_MAX.0;
        let mut lines = Vec::new();
        let mut bytes = 0;
        let is_whole = loop {
            let Ok(Some(line)) = next else { break next.is_ok() };
            let values = line.iter().flat_map(|(_, row)| row);
            bytes += values.map(|value| value.len() + 2 * size_of::<Row>()).sum::<usize>();
            let is_last = line.is_err() || bytes > CHECK_AHEAD_MAX.1;
            lines.push(line);
            if is_last {
                break false;
            }
            next = timeout_at(deadline, receiver.recv()).await;
        };

        let rows = lines.iter().flatten().map(|(_, row)| row.clone()).collect();
        let rest = std::iter::from_fn(move || receiver.blocking_recv());
        self.rows = Box::new(lines.into_iter().chain(rest));
        Preview { rows, is_whole }
    }
}
