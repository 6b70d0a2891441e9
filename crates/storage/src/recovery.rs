//! Recovers the write-ahead log at startup.

use std::collections::VecDeque;

use althing_core::{Acceptances, Ballot, Disk, DiskFile, Entry, Index, LogId};

use crate::OpenError;
use crate::frame::{BLOCK, Kind};
use crate::planted::{Bug, planted};
use crate::replay::{Replay, ReplayedState};
use crate::scan::SegmentScan;
use crate::segment_header::SegmentNumber;

/// The state recovered from the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The last promise: term and vote in Raft, the promised ballot in Multi-Paxos.
    pub promise: Ballot,
    /// The last compacted entry, or [`LogId::ZERO`] if the log was never compacted.
    pub begin: LogId,
    /// The contiguous entries after `begin`.
    pub entries: Vec<Entry>,
    /// The ballots under which entries were accepted again (Multi-Paxos only).
    pub acceptances: Acceptances,
    /// The incomplete last write that was discarded, if any.
    pub torn: Option<TornTail>,
}

/// The start of a write that a crash interrupted. It was never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The name of the segment file.
    pub file: String,
    /// The byte offset of the write.
    pub offset: u64,
}

/// The metadata of a log segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentInfo {
    pub(crate) number: SegmentNumber,
    /// The size of the segment file, in bytes.
    pub(crate) size: u64,
    /// The highest index in any commit that ends in this segment.
    pub(crate) max_index: Index,
    /// A commit starts in this segment and ends in a later one, so both are needed equally long.
    pub(crate) has_unfinished_commit: bool,
}

/// The state that the log needs to resume writing.
pub(crate) struct WalResumeState<F> {
    pub(crate) recovered: RecoveredLog,
    /// The segments before the current one, oldest first.
    pub(crate) sealed_segments: VecDeque<SegmentInfo>,
    /// The segment being written.
    pub(crate) current: SegmentInfo,
    pub(crate) file: F,
    pub(crate) salt: u64,
    pub(crate) offset: u64,
    pub(crate) sequence: u64,
    /// The last frame is now durable, and needs a `Mark` frame to prove it.
    pub(crate) needs_mark: bool,
    /// Purged segments whose files still exist after a crash.
    pub(crate) purged_files: Vec<SegmentNumber>,
}

/// Replays the log and truncates a torn tail.
pub(crate) fn recover<D: Disk>(disk: &D) -> Result<WalResumeState<D::File>, OpenError> {
    let names = disk.list()?;
    let mut numbers: Vec<SegmentNumber> =
        names.iter().filter_map(|name| SegmentNumber::from_file_name(name)).collect();
    numbers.sort_unstable();
    let newest = *numbers.last().ok_or_else(|| missing_segment_error(SegmentNumber::FIRST))?;
    let last = SegmentScan::read(disk, newest)?;
    last.check_no_frame_after_end()?;
    let oldest = oldest_needed_segment(&last)?;
    let needed = numbers.split_off(numbers.partition_point(|number| *number < oldest));
    let mut expected = oldest;
    for number in &needed {
        if *number != expected {
            return Err(missing_segment_error(expected));
        }
        expected = expected.next();
    }

    let mut history = SegmentReplay::new();
    for number in &needed[..needed.len() - 1] {
        history.replay_segment(&SegmentScan::read(disk, *number)?)?;
    }
    history.replay_segment(&last)?;
    let replay = history.replay;
    let mut sealed_segments = history.sealed_segments;
    let pending = history.pending;
    let current = sealed_segments.pop_back().expect("the newest segment was just replayed");
    let replay = replay.expect("the newest segment was just replayed");
    let ReplayedState { promise, begin, entries, acceptances } = replay
        .finish()
        .map_err(|why| OpenError::Damaged { file: needed[0].file_name(), offset: 0, why })?;
    let torn = last.torn_frame_offset().map(|offset| TornTail { file: last.file.clone(), offset });
    let mut file = disk.open(&last.file)?;
    sync_tail(&mut file, &last)?;
    Ok(WalResumeState {
        recovered: RecoveredLog { promise, begin, entries, acceptances, torn: pending.or(torn) },
        sealed_segments,
        current,
        file,
        salt: last.salt,
        offset: last.end as u64,
        sequence: last.next_sequence(),
        needs_mark: last.frames.last().is_some_and(|position| position.kind != Kind::Mark),
        purged_files: numbers,
    })
}

fn missing_segment_error(number: SegmentNumber) -> OpenError {
    OpenError::Damaged { file: number.file_name(), offset: 0, why: "the file is missing" }
}

/// Returns the oldest needed segment according to the newest segment's header and purge frames.
fn oldest_needed_segment(last: &SegmentScan) -> Result<SegmentNumber, OpenError> {
    let mut oldest = last.header.oldest;
    for position in last.frames.iter().filter(|position| position.kind == Kind::Purge) {
        let number =
            last.body(position).try_into().map(|bytes| SegmentNumber(u64::from_le_bytes(bytes)));
        match number {
            Ok(number) if number >= oldest && number <= last.header.number => oldest = number,
            _ => {
                let offset = position.offset as u64;
                let why = "a purge frame names an invalid oldest segment";
                return Err(OpenError::Damaged { file: last.file.clone(), offset, why });
            }
        }
    }
    Ok(oldest)
}

/// Makes the end of the log durable before anything is appended to it.
///
/// The last frame may be only in the page cache, if the previous process crashed or its sync
/// failed. So it is rewritten unchanged and synced. The first block of a torn frame is zeroed. The
/// rest of that frame can never be read as valid: no frame with its sequence number is expected
/// there, and later frames overwrite it in order.
fn sync_tail<F: DiskFile>(file: &mut F, last: &SegmentScan) -> Result<(), OpenError> {
    if planted(Bug::SkipsSettling) {
        return Ok(());
    }
    if let Some((offset, bytes)) = last.last_frame() {
        file.write_at(offset, bytes)?;
    }
    if let Some(offset) = last.torn_frame_offset() {
        file.write_at(offset, &[0; BLOCK])?;
    }
    file.sync()?;
    Ok(())
}

/// The state accumulated while segments are replayed in order.
struct SegmentReplay {
    replay: Option<Replay>,
    sealed_segments: VecDeque<SegmentInfo>,
    /// The previous segment's file name and end offset, and the next expected sequence number.
    before: Option<(String, u64, u64)>,
    /// The start of the commit that is still incomplete.
    pending: Option<TornTail>,
}

impl SegmentReplay {
    const fn new() -> Self {
        Self { replay: None, sealed_segments: VecDeque::new(), before: None, pending: None }
    }

    fn replay_segment(&mut self, scan: &SegmentScan) -> Result<(), OpenError> {
        if let Some((file, offset, expected)) = self.before.take()
            && scan.sequence != expected
        {
            let why = "invalid frame, although a later segment exists";
            return Err(OpenError::Damaged { file, offset, why });
        }
        let replay = self.replay.get_or_insert_with(|| Replay::new(&scan.header));
        let damaged = |offset: usize, why| {
            let file = scan.file.clone();
            let offset = offset as u64;
            OpenError::Damaged { file, offset, why }
        };
        if !replay.matches_header(&scan.header) {
            return Err(damaged(0, "the segment header contradicts the preceding segments"));
        }
        for position in &scan.frames {
            if matches!(position.kind, Kind::Records { first: true, .. }) {
                let file = scan.file.clone();
                let offset = position.offset as u64;
                self.pending = Some(TornTail { file, offset });
            }
            replay
                .apply_frame(position.kind, scan.body(position))
                .map_err(|why| damaged(position.offset, why))?;
            if !replay.has_unfinished_commit() {
                self.pending = None;
            }
        }
        self.before = Some((scan.file.clone(), scan.end as u64, scan.next_sequence()));
        self.sealed_segments.push_back(SegmentInfo {
            number: scan.header.number,
            size: scan.header.size,
            max_index: replay.take_max_index(),
            has_unfinished_commit: replay.has_unfinished_commit(),
        });
        Ok(())
    }
}
