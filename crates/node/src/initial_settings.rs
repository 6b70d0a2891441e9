//! Reads the settings that a data folder was created with.

use std::io;
use std::path::Path;

use althing_replication::runtime::initial_settings::{self, FILE};

use crate::data_folder::locate;
use crate::settings::Settings;

/// Whether `folder` is the data folder of a node. The check neither creates nor locks it.
pub fn has_data(folder: &Path) -> bool {
    initial_settings::has_data(&locate(folder))
}

/// Whether `folder` records the settings that it was created with. Older folders do not.
pub fn has_initial_settings(folder: &Path) -> bool {
    locate(folder).join(FILE).exists()
}

impl Settings {
    /// Replaces `name`, `members`, `join`, `cluster_token`, `consensus` and `write_quorum` with the
    /// values that the data folder was created with. Returns `false` and changes nothing if the
    /// folder has no record of them.
    ///
    /// # Errors
    /// Fails if the record is unreadable or damaged.
    pub fn load_initial(&mut self) -> io::Result<bool> {
        let mut recorded = self.for_runtime();
        let is_recorded = recorded.load_initial()?;
        self.name = recorded.name;
        self.members = recorded.members;
        self.join = recorded.join;
        self.cluster_token = recorded.cluster_token;
        self.consensus = recorded.consensus;
        self.write_quorum = recorded.write_quorum;
        Ok(is_recorded)
    }
}
