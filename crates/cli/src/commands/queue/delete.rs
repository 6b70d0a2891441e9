//! `althing queue purge` and `althing queue delete`.

use althing::ErrorKind;
use althing::queue::Counts;
use clap::Args;

use super::{Force, Target};
use crate::dry_run::{self, DryRun};
use crate::failure::Failure;
use crate::global::GlobalArguments;
use crate::output::print_tally;

/// The arguments that both commands have.
#[derive(Args, Debug)]
pub(crate) struct DeleteArguments {
    #[command(flatten)]
    target: Target,
    /// Succeed if the group does not exist
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    dry_run: DryRun,
    #[command(flatten)]
    force: Force,
}

impl DeleteArguments {
    /// Deletes the dead messages, or the unfinished ones.
    pub(super) async fn purge(&self, global: &GlobalArguments, dead: bool) -> Result<(), Failure> {
        global.store.name_at_exit();
        if self.dry_run.is_on {
            return self.preview(global, |it| if dead { it.dead } else { unfinished(it) }).await;
        }
        if !dead {
            self.force.check(&self.target.queue)?;
        }
        let queue = self.target.open(global).await?;
        if !self.if_exists {
            queue.check_exists().await?;
        }
        let count = if dead { queue.purge_dead().await? } else { queue.purge().await? };
        print_tally("purged", count, global.format())
    }

    /// Deletes the group.
    pub(super) async fn delete(&self, global: &GlobalArguments) -> Result<(), Failure> {
        global.store.name_at_exit();
        if self.dry_run.is_on {
            return self.preview(global, |counts| unfinished(counts) + counts.dead).await;
        }
        self.force.check(&self.target.queue)?;
        let queue = self.target.open(global).await?;
        let found = if self.if_exists { Ok(()) } else { queue.check_exists().await };
        // On a broker, a group that counts as missing can have left parts.
        queue.delete().await.and(found)?;
        self.target.confirm("deleted", global.format());
        Ok(())
    }

    async fn preview(
        &self,
        global: &GlobalArguments,
        count: impl Fn(&Counts) -> u64,
    ) -> Result<(), Failure> {
        let queue = self.target.open(global).await?;
        let count = match queue.check_exists().await {
            Ok(()) => count(&queue.counts().await?),
            Err(error) if self.if_exists && error.kind() == ErrorKind::NotFound => 0,
            Err(error) => return Err(error.into()),
        };
        dry_run::print_count(global.format(), count, "message")
    }
}

const fn unfinished(counts: &Counts) -> u64 {
    counts.ready + counts.leased + counts.delayed
}
