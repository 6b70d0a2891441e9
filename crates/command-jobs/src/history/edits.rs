//! Finds the tasks whose input files were edited after they had run. Its calls block.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::activity::change_time;
use super::{History, StaleTask, State, Task, hash};
use crate::stored::{Input, Text};

/// Returns `None` if no value of the input names a file.
pub fn input_files_stamp(input: &Input, folder: &Path) -> Option<u32> {
    let add = |stamp: Option<u32>, (_, file): (&Text, Metadata)| {
        let version = format!("{} {}.{};", file.len(), file.mtime(), file.mtime_nsec());
        Some(crc32c::crc32c_append(stamp.unwrap_or(0), version.as_bytes()))
    };
    files_named_by(input, folder).fold(None, add)
}

impl History {
    /// Returns all tasks that are done, if one of the `paths` has changed since the last result.
    pub fn tasks_older_than(&self, paths: Vec<Text>) -> Vec<StaleTask> {
        let end = self.run_periods().map(|time| time.end).max_by(f64::total_cmp);
        let paths = vec![paths];
        let is_edited =
            |(_, file): &(&Text, Metadata)| end.is_some_and(|end| change_time(file) > end);
        let edited = files_named_by(&paths, Path::new("")).find(is_edited);
        let Some((path, _)) = edited else { return Vec::new() };

        let done = (0..).zip(&self.tasks).filter(|(_, task)| task.state == State::Done);
        done.map(|(index, _)| StaleTask { index, path: path.clone() }).collect()
    }

    pub fn tasks_with_edited_inputs(&self) -> Vec<StaleTask> {
        let activity = self.active_periods();
        let here = Path::new("");
        let find = |(index, task): (u64, &Task)| {
            let (then, time) = task.stamp.zip(task.time.as_ref())?;
            let input = task.decode();
            input_files_stamp(&input, here).filter(|now| *now != then)?;

            // The stamp also differs if a worker has its own copy, or if other tasks write to it.
            let is_edited = |(path, file): &(&Text, Metadata)| {
                let changed = change_time(file);
                let is_shared = self.values.get(&hash(&path.0)) > Some(&1);
                changed > time.end && !(is_shared && activity.includes(changed))
            };
            let (path, _) = files_named_by(&input, here).find(is_edited)?;
            Some(StaleTask { index, path: path.clone() })
        };
        (0..)
            .zip(&self.tasks)
            .filter(|(_, task)| task.state == State::Done)
            .filter_map(find)
            .collect()
    }
}

fn files_named_by<'a>(
    input: &'a Input,
    folder: &'a Path,
) -> impl Iterator<Item = (&'a Text, Metadata)> {
    input.iter().flatten().filter_map(|value| {
        let found = folder.join(value.as_path()).metadata().ok();
        found.filter(Metadata::is_file).map(|file| (value, file))
    })
}
